//go:build race

package upstream

import (
	"runtime"
	"testing"
)

// In Go 1.26 the timers of a synctest bubble share one race context, and the race detector can
// crash when two threads fire them at once. It finds races by happens-before order, so one thread
// suffices.
func TestMain(m *testing.M) {
	runtime.GOMAXPROCS(1)
	m.Run()
}

//go:build linux

package testbed

import (
	"testing"
	"time"
)

func TestLoadResultLongestOutage(t *testing.T) {
	// Each character is one query per second: "." answered, "x" failed.
	for marks, want := range map[string]struct{ from, length time.Duration }{
		"....":    {0, 0},
		"x...":    {0, time.Second},
		".x.xx.x": {3 * time.Second, 2 * time.Second},
		"..xxx":   {2 * time.Second, 3 * time.Second},
	} {
		r := LoadResult{Sent: len(marks), interval: time.Second, took: make([]time.Duration, len(marks))}
		for i, mark := range marks {
			if mark == 'x' {
				r.took[i] = notAnswered
			}
		}
		if from, length := r.LongestOutage(); from != want.from || length != want.length {
			t.Errorf("%s: outage of %v at %v, want %v at %v", marks, length, from, want.length, want.from)
		}
	}
}

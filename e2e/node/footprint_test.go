//go:build linux && system

package node

import (
	"fmt"
	"os"
	"regexp"
	"strconv"
	"testing"
)

// footprint is the resource usage of a process.
type footprint struct {
	goroutines, descriptors int
	heap                    int // live bytes
}

func (f footprint) String() string {
	return fmt.Sprintf("%d goroutines, %d descriptors, %.1f MiB of heap", f.goroutines, f.descriptors, mib(int64(f.heap)))
}

// footprint reads the daemon's profiles and its file descriptor table.
func (d *daemon) footprint() (f footprint) {
	d.t.Helper()
	number := func(body, pattern string) int {
		m := regexp.MustCompile(pattern).FindStringSubmatch(d.get(body))
		if m == nil {
			return 1 << 30 // no response; makes the caller poll again
		}
		n, _ := strconv.Atoi(m[1]) // digits
		return n
	}
	f.heap = number("/debug/pprof/heap?gc=1&debug=1", `# HeapAlloc = (\d+)`)
	f.goroutines = number("/debug/pprof/goroutine?debug=1", `goroutine profile: total (\d+)`)
	fds, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", d.proc.Pid()))
	if err != nil {
		d.t.Fatal(err)
	}
	f.descriptors = len(fds)
	return f
}

// Growth within these limits is not a leak: the upstream connection stays open, and buffers
// are pooled.
const (
	moreGoroutines  = 40
	moreDescriptors = 128 + 20
	moreHeap        = 8 << 20
)

// awaitFootprint waits until the daemon's resource usage has returned to an earlier level.
func (d *daemon) awaitFootprint(t *testing.T, before footprint) {
	t.Helper()
	var now footprint
	defer func() { t.Logf("before: %v; after: %v", before, now) }()
	await(t, "resource usage to return to normal", func() bool {
		now = d.footprint()
		return now.goroutines <= before.goroutines+moreGoroutines &&
			now.descriptors <= before.descriptors+moreDescriptors &&
			now.heap <= before.heap+moreHeap
	})
}

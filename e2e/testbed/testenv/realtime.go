//go:build linux

package testenv

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// maxStall is just below the shortest stall that changes what a correct daemon does. It
	// reinjects a query after 300 ms, and its heartbeat expires after 1 s.
	maxStall = 250 * time.Millisecond
	// delayResolution is the interval at which WatchDelays reads the clock.
	delayResolution = 20 * time.Millisecond
)

// RealTime marks a test that counts losses or compares durations. The test is [Inconclusive] if the
// host does not run the test process for over 250 ms at any time until the test ends. RealTime
// includes [Long] and [RequireSpeed]. A parallel test calls it after t.Parallel.
func RealTime(t testing.TB) {
	t.Helper()
	Long(t)
	RequireSpeed(t)
	checkStalls(t)
}

// checkStalls makes the test inconclusive if the process stalls before it ends.
func checkStalls(t testing.TB) {
	t.Helper()
	var worst Delay
	stop := WatchDelays(maxStall, func(d Delay) {
		if d.stall() > worst.stall() {
			worst = d
		}
	})
	t.Cleanup(func() {
		t.Helper()
		stop()
		if worst.stall() > maxStall {
			Inconclusive(t, "the host did not run the test for %v at %s; run it again on an idle host",
				worst.stall().Round(time.Millisecond), worst.From.Format("15:04:05.000"))
		}
	})
}

// Inconclusive ends a test whose result says nothing about the code. The test fails, and
// scripts/test.sh lists it apart from other failures. It says so if the test had already failed,
// since that may still be a defect.
func Inconclusive(t testing.TB, format string, args ...any) {
	t.Helper()
	if t.Failed() {
		t.Fatalf("inconclusive, with failures: %s", fmt.Sprintf(format, args...))
	}
	t.Fatalf("inconclusive: %s", fmt.Sprintf(format, args...))
}

// Delay is a period in which a timer of this process was due, but did not fire on time.
type Delay struct {
	From, To time.Time     // when the timer was set, and when it fired
	cpu      time.Duration // used by the process meanwhile
}

// length returns how late the timer was.
func (d Delay) length() time.Duration { return d.To.Sub(d.From) - delayResolution }

// stall returns the part of the delay in which no thread of the process can have run. A flood also
// delays the other goroutines of the test that sends it, but uses CPU time to do so.
func (d Delay) stall() time.Duration { return d.length() - d.cpu }

// WatchDelays calls report for each delay longer than limit, whatever its cause. The calls come
// from one goroutine, which has exited when stop returns.
func WatchDelays(limit time.Duration, report func(Delay)) (stop func()) {
	done := make(chan struct{})
	last := time.Now()
	lastCPU := cpuTime()
	var wg sync.WaitGroup
	wg.Go(func() {
		for stopped := false; !stopped; {
			select {
			case <-done:
				stopped = true // a delay that has just ended still counts
			case <-time.After(delayResolution):
			}
			now := time.Now()
			cpu := cpuTime()
			if d := (Delay{From: last, To: now, cpu: cpu - lastCPU}); d.length() > limit {
				report(d)
			}
			last = now
			lastCPU = cpu
		}
	})
	return func() {
		close(done)
		wg.Wait()
	}
}

// cpuTime returns the CPU time that all threads of the process have used.
func cpuTime() time.Duration {
	var ts unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_PROCESS_CPUTIME_ID, &ts) // fails only for an unknown clock
	return time.Duration(ts.Nano())
}

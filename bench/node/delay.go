//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/internal/util/ctxtime"
)

const (
	// stallThreshold is the delay of a real-time thread that counts as a stall.
	stallThreshold = 25 * time.Millisecond
	// stallWatcherEnv makes this program call reportWakeups instead of running benchmarks.
	stallWatcherEnv = "DNSGUARD_BENCH_STALL_WATCHER"
)

// span is a period of time, such as an operation or a delay.
type span struct{ from, to time.Time }

func (s span) length() time.Duration { return s.to.Sub(s.from) }

// overlapping returns the full lengths of the spans that overlap s.
func (s span) overlapping(spans []span) (lengths []time.Duration) {
	for _, other := range spans {
		if other.from.Before(s.to) && other.to.After(s.from) {
			lengths = append(lengths, other.length())
		}
	}
	return lengths
}

// reportWakeups sleeps for a millisecond at a time. For each late wake-up, it prints when it was
// due and when it happened, in Unix nanoseconds. It first prints an empty span, to signal
// readiness.
func reportWakeups() {
	const period = time.Millisecond
	last := time.Now()
	_, err := fmt.Println(last.UnixNano(), last.UnixNano())
	for err == nil {
		due := last.Add(period)
		time.Sleep(period)
		last = time.Now()
		if last.Sub(due) > period {
			_, err = fmt.Println(due.UnixNano(), last.UnixNano())
		}
	}
}

// stallWatcher runs reportWakeups on every CPU with real-time priority, so that only the kernel or
// a hypervisor can delay it. It uses processes, because goroutines would also wait for this
// program's scheduler and garbage collector.
type stallWatcher struct {
	processes []*testbed.Process
	outputs   []*testbed.LogBuffer
}

// watchStalls starts a stallWatcher, which ends with ns at the latest.
func watchStalls(ctx context.Context, ns *testbed.Namespace) (*stallWatcher, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	cpus, err := allowedCPUs()
	if err != nil {
		return nil, err
	}
	w := new(stallWatcher)
	for _, cpu := range cpus {
		output := new(testbed.LogBuffer)
		p, err := ns.Start(testbed.Command{
			Path:   "taskset",
			Args:   []string{"--cpu-list", cpu, "chrt", "--fifo", "1", self},
			Env:    append(os.Environ(), stallWatcherEnv+"=1", "GOGC=off"),
			Stdout: output,
			Stderr: os.Stderr,
		})
		if err != nil {
			return nil, err
		}
		err = p.Await(ctx, func() error {
			if output.String() == "" {
				return errors.New("no output")
			}
			return nil
		})
		if err != nil {
			return nil, fmt.Errorf("start a real-time process on CPU %s: %w", cpu, err)
		}
		w.processes = append(w.processes, p)
		w.outputs = append(w.outputs, output)
	}
	return w, nil
}

// delays returns the delays so far, of all CPUs.
func (w *stallWatcher) delays() (delays []span, err error) {
	for i, p := range w.processes {
		select {
		case <-p.Done():
			return nil, errors.Join(errors.New("a stall watcher has exited"), p.Err())
		default:
		}
		for line := range strings.Lines(w.outputs[i].String()) {
			var from, to int64
			if _, err := fmt.Sscan(line, &from, &to); err != nil {
				return nil, fmt.Errorf("parse the stall watcher's line %q: %w", line, err)
			}
			delays = append(delays, span{from: time.Unix(0, from), to: time.Unix(0, to)})
		}
	}
	return delays, nil
}

// allowedCPUs returns the numbers of the CPUs that this process may use.
func allowedCPUs() (cpus []string, err error) {
	var set unix.CPUSet
	if err := unix.SchedGetaffinity(0, &set); err != nil {
		return nil, fmt.Errorf("read the CPU affinity: %w", err)
	}
	for cpu := 0; len(cpus) < set.Count(); cpu++ {
		if set.IsSet(cpu) {
			cpus = append(cpus, strconv.Itoa(cpu))
		}
	}
	return cpus, nil
}

// timeRepeatedly times an operation, with pauses in between, until it fails or ctx ends.
func timeRepeatedly(ctx context.Context, pause time.Duration, operation func() error) (spans []span, err error) {
	for err == nil && ctxtime.Sleep(ctx, pause) {
		start := time.Now()
		err = operation()
		spans = append(spans, span{from: start, to: time.Now()})
	}
	return spans, err
}

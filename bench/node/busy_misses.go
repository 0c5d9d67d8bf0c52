//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"
)

// threadsReleased is somewhat more than the time for which the daemon keeps its second thread after
// a dump.
const threadsReleased = 11 * time.Second

// measureMisses measures how much a sweep of a large table delays cache misses. The control is a
// daemon that has no second thread.
func measureMisses(ctx context.Context, o options) (string, error) {
	heading := withCommas(largeTable, 0) + " entries: cache misses, 90th percentile (ms)"
	columns := [][]string{{heading, "Before a sweep", "During a sweep"}}
	for _, threads := range []string{"2", "1"} {
		before, during, err := timeMisses(ctx, o, threads)
		if err != nil {
			return "", fmt.Errorf("cache misses with GOMAXPROCS=%s: %w", threads, err)
		}
		column := []string{"GOMAXPROCS=" + threads, ninetiethPercentile(before), ninetiethPercentile(during)}
		columns = append(columns, column)
	}
	return markdownTable(columns), nil
}

// timeMisses returns the durations of the misses before and during o.seeds sweeps.
func timeMisses(ctx context.Context, o options, threads string) (before, during []time.Duration, err error) {
	n, err := newBusyNode(ctx, o, busySetup{variant: dnsguard, pods: 1, entries: largeTable})
	if err != nil {
		return nil, nil, err
	}
	defer n.close()
	// Of two values for a variable, the last one applies.
	n.container.command.Env = append(slices.Clone(n.container.command.Env), "GOMAXPROCS="+threads)
	if err := startDaemon(ctx, n); err != nil {
		return nil, nil, err
	}

	var misses []span
	var group errgroup.Group
	observing, stop := context.WithCancel(ctx)
	group.Go(func() (err error) {
		misses, err = timeRepeatedly(observing, 10*time.Millisecond, n.uncachedLookups(ctx, n.pods))
		return err
	})
	sweeps := make([]span, o.seeds)
	for i := 0; i < len(sweeps) && err == nil; i++ {
		sweeps[i], err = n.sweepAfterRest(ctx)
	}
	stop()
	if err := errors.Join(err, group.Wait()); err != nil {
		return nil, nil, err
	}

	for _, sweep := range sweeps {
		lastSecond := span{from: sweep.from.Add(-time.Second), to: sweep.from}
		before = append(before, lastSecond.overlapping(misses)...)
		during = append(during, sweep.overlapping(misses)...)
	}
	return before, during, nil
}

// sweepAfterRest removes a DNS pod once the daemon is back to one thread. It returns the time that
// the sweep took to find the pod's flows.
func (n *busyNode) sweepAfterRest(ctx context.Context) (span, error) {
	if err := n.setEndpoints(n.staying, n.leaving); err != nil {
		return span{}, err
	}
	if err := errors.Join(n.pinFlows(firstPort), n.pinFlows(firstPort+pinnedFlows)); err != nil {
		return span{}, err
	}
	flows, err := n.flowsToPurge()
	if err != nil {
		return span{}, err
	}
	if err := wait(ctx, threadsReleased); err != nil {
		return span{}, err
	}
	var p purge
	err = n.awaitPurge(ctx, flows, &p)
	return span{from: p.changed, to: p.changed.Add(max(p.longLived, p.recent))}, err
}

func ninetiethPercentile(times []time.Duration) string {
	if len(times) == 0 {
		return ""
	}
	slices.Sort(times)
	return withCommas(milliseconds(times[len(times)*9/10]), 1)
}

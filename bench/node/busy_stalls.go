//go:build linux

package main

import (
	"context"
	"fmt"
	"time"
)

// activity is something that happens on a busy node while its effect on other work is observed.
type activity struct {
	label string
	kind  activityKind
	run   func(context.Context, *busyNode) error
}

type activityKind int

const (
	nodeEvent     activityKind = iota // also happens without dnsguard
	daemonRequest                     // needs a running daemon
	daemonChange                      // starts or stops the daemon
)

// activityRecord is the result of an activity. It is zero if the activity did not apply.
type activityRecord struct {
	span
	cpu time.Duration // of the daemon, if it ran throughout
}

func commandActivity(name string) activity {
	run := func(ctx context.Context, n *busyNode) error { return n.command(ctx, name) }
	return activity{label: "`dnsguard " + name + "`", kind: daemonRequest, run: run}
}

func waitActivity(label string, d time.Duration) activity {
	run := func(ctx context.Context, _ *busyNode) error { return wait(ctx, d) }
	return activity{label: fmt.Sprintf("%s, %.0f s", label, d.Seconds()), kind: nodeEvent, run: run}
}

// perform runs the activities in turn.
func (n *busyNode) perform(ctx context.Context, activities []activity) (records []activityRecord, err error) {
	records = make([]activityRecord, len(activities))
	for i, a := range activities {
		if n.variant == noCache && a.kind != nodeEvent {
			continue
		}
		r := &records[i]
		r.from = time.Now()
		if n.variant == noCache || a.kind == daemonChange {
			err = a.run(ctx, n)
		} else {
			r.cpu, err = n.daemonCPU(func() error { return a.run(ctx, n) })
		}
		r.to = time.Now()
		if err != nil {
			return nil, fmt.Errorf("%s: %w", a.label, err)
		}
	}
	return records, nil
}

func labelColumn(heading string, activities []activity) []string {
	column := []string{heading}
	for _, a := range activities {
		column = append(column, a.label)
	}
	return column
}

// recordColumn returns a column with a cell for each activity that applied.
func recordColumn(heading string, records []activityRecord, cell func(activityRecord) string) []string {
	column := []string{heading}
	for _, r := range records {
		text := ""
		if !r.from.IsZero() {
			text = cell(r)
		}
		column = append(column, text)
	}
	return column
}

// stallColumn returns the number of stalls during each activity, and the longest delay.
func stallColumn(heading string, records []activityRecord, delays []span) []string {
	return recordColumn(heading, records, func(r activityRecord) string {
		var stalls int
		var longest time.Duration
		for _, delay := range r.overlapping(delays) {
			longest = max(longest, delay)
			if delay > stallThreshold {
				stalls++
			}
		}
		return fmt.Sprintf("%d (%.0f)", stalls, milliseconds(longest))
	})
}

// measureStalls counts how often the kernel blocks a CPU. The node makes no lookups: their
// conntrack entries would interrupt a dump that scans for them, and so hide its worst case.
func measureStalls(ctx context.Context, o options) (string, error) {
	const pods = 10
	activities := []activity{
		{label: "dnsguard starts", kind: daemonChange, run: startDaemon},
		waitActivity("Idle", o.duration),
		{label: fmt.Sprintf("A DNS pod leaves, %.0f s", changeWindow.Seconds()), kind: nodeEvent, run: removeEndpoint},
		commandActivity("status"),
		commandActivity("flows"),
	}
	heading := fmt.Sprintf("%s entries: stalls over %.0f ms (longest delay in ms)",
		withCommas(largeTable, 0), milliseconds(stallThreshold))
	columns := [][]string{labelColumn(heading, activities)}
	for _, s := range []busySetup{
		{title: "no cache", variant: noCache, pods: pods, entries: largeTable},
		{title: "dnsguard", variant: dnsguard, pods: pods, entries: largeTable},
		{title: "dnsguard, entries in pods", variant: dnsguard, pods: pods, entries: largeTable, mesh: true},
	} {
		column, err := countStalls(ctx, o, s, activities)
		if err != nil {
			return "", fmt.Errorf("%s: %w", s.title, err)
		}
		columns = append(columns, column)
	}
	return markdownTable(columns), nil
}

func countStalls(ctx context.Context, o options, s busySetup, activities []activity) ([]string, error) {
	n, err := newBusyNode(ctx, o, s)
	if err != nil {
		return nil, err
	}
	defer n.close()
	watcher, err := watchStalls(ctx, n.Gateway)
	if err != nil {
		return nil, err
	}
	records, err := n.perform(ctx, activities)
	if err != nil {
		return nil, err
	}
	delays, err := watcher.delays()
	return stallColumn(s.title, records, delays), err
}

func removeEndpoint(ctx context.Context, n *busyNode) error {
	if err := n.setEndpoints(n.staying); err != nil {
		return err
	}
	return wait(ctx, changeWindow)
}

//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

const (
	manyPods = 250
	// replacedPods is how many of those pods are replaced, replaceInterval apart. They make no
	// lookups.
	replacedPods    = 20
	replaceInterval = 200 * time.Millisecond
	scrapes         = 10
)

// neighbour is other work on the node that could have to wait for the daemon.
type neighbour struct {
	heading   string
	pause     time.Duration
	operation func() error
	spans     []span
}

// measureManyPods measures how work that grows with the number of pods delays the rest of the node.
func measureManyPods(ctx context.Context, o options) (string, error) {
	var b strings.Builder
	for _, v := range []variant{noCache, dnsguard} {
		figures, err := observeNeighbours(ctx, o, busySetup{title: v.String(), variant: v, pods: manyPods})
		if err != nil {
			return "", fmt.Errorf("%v: %w", v, err)
		}
		b.WriteString(figures)
	}
	b.WriteString("\nThe last three columns give an operation's mean time in ms, and its longest in parentheses.\n")
	return b.String(), nil
}

func observeNeighbours(ctx context.Context, o options, s busySetup) (string, error) {
	activities := []activity{
		{label: "dnsguard starts", kind: daemonChange, run: startDaemon},
		waitActivity("Only lookups", o.duration/6), // by default, long enough to renew every first lease
		{label: fmt.Sprint(scrapes, " scrapes"), kind: daemonRequest, run: scrapeRepeatedly},
		commandActivity("status"),
		{label: fmt.Sprint(replacedPods, " pods are replaced"), kind: nodeEvent, run: replacePods},
		{label: "dnsguard stops", kind: daemonChange, run: stopDaemon},
	}
	n, err := newBusyNode(ctx, o, s)
	if err != nil {
		return "", err
	}
	defer n.close()

	watcher, err := watchStalls(ctx, n.Gateway)
	if err != nil {
		return "", err
	}
	neighbours := n.neighbours(ctx)
	observing, stop := context.WithCancel(ctx)
	var group errgroup.Group
	for _, other := range neighbours {
		group.Go(func() (err error) {
			other.spans, err = timeRepeatedly(observing, other.pause, other.operation)
			if err != nil {
				return fmt.Errorf("%s: %w", other.heading, err)
			}
			return nil
		})
	}
	records, err := n.perform(ctx, activities)
	stop()
	delays, watchErr := watcher.delays()
	if err := errors.Join(err, watchErr, group.Wait()); err != nil {
		return "", err
	}

	columns := [][]string{
		labelColumn(s.title, activities),
		recordColumn("time (s)", records, func(r activityRecord) string { return withCommas(r.length().Seconds(), 2) }),
		recordColumn("daemon's CPU (ms)", records, func(r activityRecord) string {
			if r.cpu == 0 {
				return ""
			}
			return withCommas(milliseconds(r.cpu), 0)
		}),
		stallColumn("stalls (longest delay in ms)", records, delays),
	}
	for _, other := range neighbours {
		columns = append(columns, recordColumn(other.heading, records, other.meanAndLongest))
	}
	return markdownTable(columns), nil
}

func (n *neighbour) meanAndLongest(r activityRecord) string {
	times := r.overlapping(n.spans)
	if len(times) == 0 {
		return ""
	}
	var total time.Duration
	for _, t := range times {
		total += t
	}
	return fmt.Sprintf("%.1f (%.0f)", milliseconds(total)/float64(len(times)), milliseconds(slices.Max(times)))
}

// neighbours returns stand-ins for a CNI plugin, for kube-proxy and for the pods.
func (n *busyNode) neighbours(ctx context.Context) []*neighbour {
	lookUp := n.uncachedLookups(ctx, n.pods[replacedPods:])
	commit := func() error {
		_, err := nft(ctx, n.Node.Namespace, "add table inet neighbour")
		return err
	}
	return []*neighbour{
		{heading: "RTNL lock", pause: 10 * time.Millisecond, operation: func() error { return n.Node.Do(takeRTNL) }},
		{heading: "nftables transaction", pause: 100 * time.Millisecond, operation: commit},
		{heading: "uncached lookup", pause: 10 * time.Millisecond, operation: lookUp},
	}
}

// uncachedLookups returns a function that queries a new name, from each of the clients in turn.
func (n *busyNode) uncachedLookups(ctx context.Context, clients []*testbed.Pod) func() error {
	lookups := 0
	return func() error {
		ctx, cancel := context.WithTimeout(ctx, probeTimeout)
		defer cancel()
		lookups++
		pod := clients[lookups%len(clients)]
		name := fmt.Sprintf("n%d.uncached.example.com.", lookups)
		_, err := testbed.Query(ctx, pod.Namespace, "udp", n.DNS.Addr(true), name, dns.TypeA)
		return err
	}
}

// takeRTNL sets the loopback interface's MTU to its current value. Like each step of a CNI plugin,
// that needs the kernel's lock for network configuration, but it causes no netlink event.
func takeRTNL() error {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(fd) }()
	request, err := unix.NewIfreq("lo")
	if err != nil {
		return err
	}
	if err := unix.IoctlIfreq(fd, unix.SIOCGIFMTU, request); err != nil {
		return err
	}
	return unix.IoctlIfreq(fd, unix.SIOCSIFMTU, request)
}

func scrapeRepeatedly(ctx context.Context, n *busyNode) error {
	for range scrapes {
		if _, err := n.scrape(ctx); err != nil {
			return err
		}
	}
	return nil
}

// replacePods also fails if the daemon has paused at any time since its start.
func replacePods(ctx context.Context, n *busyNode) (err error) {
	for i := range replacedPods {
		n.pods[i], err = n.ReplacePod(n.pods[i], fmt.Sprint("replacement-", i))
		if err != nil {
			return err
		}
		if err := errors.Join(n.publish(), wait(ctx, replaceInterval)); err != nil {
			return err
		}
	}
	return n.checkInterception(ctx)
}

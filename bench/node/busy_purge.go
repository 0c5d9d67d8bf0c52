//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os/exec"
	"runtime"
	"slices"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/bench/internal/proc"
	"github.com/dnsguard/dnsguard/e2e/testbed"
)

const (
	// changeWindow is how long the daemon is observed after a DNS pod leaves.
	changeWindow = 5 * time.Second
	// pinnedFlows is the number of flows of each age. A dump finds them at random points, so the
	// last of them shows nearly the worst case.
	pinnedFlows = 10
	// firstPort is the source port of the first of those flows.
	firstPort = 5000
	// purgeTimeout bounds the wait for a purge.
	purgeTimeout = time.Minute
)

// purge holds the figures of one removal of a DNS pod.
type purge struct {
	changed           time.Time     // when the pod left the API server
	longLived, recent time.Duration // until the last such flow was deleted
	cpu               time.Duration // of the daemon, in changeWindow or until the purge ended
	list, listCPU     time.Duration // of conntrack -L
	resident          int64         // the daemon's peak, in bytes
}

// purgeRow is a line of the table of purges.
type purgeRow struct {
	label  string
	digits int
	value  func(purge) float64
}

func purgeRows() []purgeRow {
	return []purgeRow{
		{
			label:  "One `conntrack -L` on an idle core (ms)",
			digits: 0,
			value:  func(p purge) float64 { return milliseconds(p.list) },
		},
		{
			label:  "Time to purge long-lived flows (ms)",
			digits: 1,
			value:  func(p purge) float64 { return milliseconds(p.longLived) },
		},
		{
			label:  "Time to purge new flows (ms)",
			digits: 0,
			value:  func(p purge) float64 { return milliseconds(p.recent) },
		},
		{
			label:  "The same ÷ `conntrack -L`",
			digits: 2,
			value:  func(p purge) float64 { return p.recent.Seconds() / p.list.Seconds() },
		},
		{
			label:  "CPU after the change (ms)",
			digits: 0,
			value:  func(p purge) float64 { return milliseconds(p.cpu) },
		},
		{
			label:  "The same ÷ CPU of `conntrack -L`",
			digits: 2,
			value:  func(p purge) float64 { return float64(p.cpu) / float64(p.listCPU) },
		},
		{
			label:  "Peak resident memory (MiB)",
			digits: 1,
			value:  func(p purge) float64 { return float64(p.resident) / (1 << 20) },
		},
	}
}

// measurePurges measures how long the guard takes to delete stale flows, and what that costs.
func measurePurges(ctx context.Context, o options) (string, error) {
	rows := purgeRows()
	labels := []string{"conntrack entries"}
	for _, r := range rows {
		labels = append(labels, r.label)
	}
	columns := [][]string{labels}

	conditions := []struct {
		entries   int
		saturated bool
	}{
		{entries: smallTable},
		{entries: largeTable},
		{entries: largeTable, saturated: true},
	}
	for _, c := range conditions {
		title := withCommas(float64(c.entries), 0)
		if c.saturated {
			title += ", saturated core"
		}
		purges, err := repeatPurge(ctx, o, c.entries, c.saturated)
		if err != nil {
			return "", fmt.Errorf("%s: %w", title, err)
		}
		column := []string{title}
		for _, r := range rows {
			var values []float64
			for _, p := range purges {
				values = append(values, r.value(p))
			}
			column = append(column, withCommas(median(values), r.digits))
		}
		columns = append(columns, column)
	}
	misses, err := measureMisses(ctx, o)
	return markdownTable(columns) + misses, err
}

func repeatPurge(ctx context.Context, o options, entries int, saturated bool) ([]purge, error) {
	n, err := newBusyNode(ctx, o, busySetup{variant: dnsguard, entries: entries})
	if err != nil {
		return nil, err
	}
	defer n.close()
	// A flow that expired would look purged.
	if err := n.Node.Sysctl("net.netfilter.nf_conntrack_udp_timeout", "3600"); err != nil {
		return nil, err
	}
	purges := make([]purge, o.seeds)
	for i := range purges {
		purges[i], err = n.timePurge(ctx, saturated)
		if err != nil {
			return nil, err
		}
	}
	return purges, nil
}

// timePurge starts a daemon, removes a DNS pod, and kills the daemon. The long-lived flows are
// assured, and the sweep at startup has seen them.
func (n *busyNode) timePurge(ctx context.Context, saturated bool) (p purge, err error) {
	p.list, p.listCPU, err = n.timeList(ctx)
	if err != nil {
		return p, err
	}
	if err := n.setEndpoints(n.staying, n.leaving); err != nil {
		return p, err
	}

	if err := n.pinAssuredFlows(ctx); err != nil {
		return p, err
	}
	if err := startDaemon(ctx, n); err != nil {
		return p, err
	}
	defer n.cache.Kill()
	if err := n.pinFlows(firstPort + pinnedFlows); err != nil {
		return p, err
	}
	flows, err := n.flowsToPurge()
	if err != nil {
		return p, err
	}

	measure := func() (err error) {
		p.cpu, err = n.daemonCPU(func() error { return n.awaitPurge(ctx, flows, &p) })
		if err == nil {
			p.resident, err = proc.PeakResident(n.cache.Pid())
		}
		return err
	}
	if saturated {
		err = n.onSaturatedCore(ctx, measure)
	} else {
		err = measure()
	}
	return p, err
}

// timeList returns the elapsed and CPU time of listing the whole table to /dev/null.
func (n *busyNode) timeList(ctx context.Context) (elapsed, cpu time.Duration, err error) {
	cmd := exec.CommandContext(ctx, "conntrack", "-L")
	start := time.Now()
	if err := n.Node.Do(cmd.Run); err != nil {
		return 0, 0, fmt.Errorf("run %v: %w", cmd, err)
	}
	return time.Since(start), cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime(), nil
}

// pinFlows creates flows to the DNS pod that will leave, from port and the following ones, and in
// both IP families.
func (n *busyNode) pinFlows(port int) error {
	if err := n.DNS.SetEndpoints(testbed.Endpoints(n.leaving)...); err != nil {
		return err
	}
	for i := range pinnedFlows {
		ipv4 := i%2 == 0 || !n.IPv6
		server := n.DNS.Addr(ipv4)
		if err := n.excluded.Do(func() error { return queryFromPort(port+i, server) }); err != nil {
			return fmt.Errorf("create a flow to %v: %w", server, err)
		}
	}
	return nil
}

// pinAssuredFlows is like pinFlows from firstPort, but uses the flows again after the 2 s from
// which the kernel marks them as assured.
func (n *busyNode) pinAssuredFlows(ctx context.Context) error {
	if err := n.pinFlows(firstPort); err != nil {
		return err
	}
	if err := wait(ctx, 2100*time.Millisecond); err != nil {
		return err
	}
	return n.pinFlows(firstPort)
}

func queryFromPort(port int, server netip.AddrPort) error {
	client := dns.Client{Timeout: probeTimeout, Dialer: &net.Dialer{LocalAddr: &net.UDPAddr{Port: port}}}
	_, _, err := client.Exchange(new(dns.Msg).SetQuestion("cluster.local.", dns.TypeSOA), server.String())
	return err
}

// flowsToPurge returns the pinned flows, ordered by port.
func (n *busyNode) flowsToPurge() ([]testbed.Flow, error) {
	flows, err := n.Node.Flows()
	if err != nil {
		return nil, err
	}
	flows = slices.DeleteFunc(flows, func(f testbed.Flow) bool {
		return f.Client.Addr() != n.excluded.IP4 && f.Client.Addr() != n.excluded.IP6
	})
	if len(flows) != 2*pinnedFlows {
		return nil, fmt.Errorf("found %d flows to purge, want %d", len(flows), 2*pinnedFlows)
	}
	slices.SortFunc(flows, func(a, b testbed.Flow) int { return int(a.Client.Port()) - int(b.Client.Port()) })
	return flows, nil
}

// awaitPurge removes the DNS pod and records the times to purge. It takes at least changeWindow.
func (n *busyNode) awaitPurge(ctx context.Context, flows []testbed.Flow, p *purge) error {
	ctx, cancel := context.WithTimeout(ctx, purgeTimeout)
	defer cancel()
	if err := n.DNS.SetEndpoints(testbed.Endpoints(n.staying)...); err != nil {
		return err
	}
	runtime.GC() // otherwise the dump of flowsToPurge might be collected during the measurement
	p.changed = time.Now()
	if err := n.publish(); err != nil {
		return err
	}
	longLived, longLivedErr := n.Node.AwaitDeletion(ctx, flows[:pinnedFlows]...)
	recent, recentErr := n.Node.AwaitDeletion(ctx, flows[pinnedFlows:]...)
	if err := errors.Join(longLivedErr, recentErr); err != nil {
		return fmt.Errorf("%w\n%s", err, &n.log)
	}
	p.longLived = longLived.Sub(p.changed)
	p.recent = recent.Sub(p.changed)
	return wait(ctx, changeWindow-time.Since(p.changed))
}

//go:build linux

package ctnetlink

import (
	"context"
	"fmt"
	"os/exec"
	"slices"
	"strconv"
	"testing"
	"time"

	vnetlink "github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/ctguard"
	"github.com/dnsguard/dnsguard/e2e/testbed/hostenv"
)

// BenchmarkSweep measures the median CPU time to find and delete 100 stale flows in a
// large table. Run it with -benchtime 5x. The variants are interleaved so that noise
// affects all of them:
//
//   - sweep: the guard
//   - conntrack: conntrack -L
//   - library: the full dump of vishvananda/netlink, as in kube-proxy
func BenchmarkSweep(b *testing.B) {
	for _, entries := range []int{10_000, 240_000} {
		b.Run(strconv.Itoa(entries), func(b *testing.B) {
			n := newNamespace(b)
			n.fill(foreign(entries))
			benchSweep(b, n, entries)
		})
	}
}

// cpuTime is the user and system time of this process, its thread or its children.
func cpuTime(who int) time.Duration {
	var u unix.Rusage
	if err := unix.Getrusage(who, &u); err != nil {
		return 0
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

func benchSweep(b *testing.B, n *namespace, own int) {
	k := n.kernel()
	ways := []struct {
		name string
		who  int
		run  func()
	}{
		{"sweep", unix.RUSAGE_SELF, sweeper(b, k, snapshotOf(up(podA), up(podB)))},
		{"conntrack", unix.RUSAGE_CHILDREN, conntrackTool(b, n)},
		{"library", unix.RUSAGE_SELF, libraryList(b, n)},
	}
	stale := frontendFlows(100, "10.244.0.9:5353")
	cpu := make(map[string][]float64)
	for i := 0; b.Loop(); i++ {
		for j := range ways {
			w := ways[(i+j)%len(ways)] // rotate the order
			n.fill(stale)
			before := cpuTime(w.who)
			w.run()
			cpu[w.name] = append(cpu[w.name], float64(cpuTime(w.who)-before)/1e6)
			deleteEach(b, k, stale)
			if left := n.entries(k); left != own {
				b.Fatalf("%d entries left of %d", left, own)
			}
		}
	}
	median := make(map[string]float64)
	for _, w := range ways {
		slices.Sort(cpu[w.name])
		median[w.name] = cpu[w.name][len(cpu[w.name])/2]
		b.ReportMetric(median[w.name], w.name+"-cpu-ms")
	}
	b.ReportMetric(median["sweep"]/median["conntrack"], "sweep/conntrack")
}

// sweeper returns a sweep that finds 100 stale flows and deletes them.
func sweeper(b *testing.B, k *Table, s *ctguard.Snapshot) func() {
	b.Helper()
	return func() {
		ctx, cancel := context.WithCancel(b.Context())
		defer cancel()
		// The first state change marks the end of the first sweep.
		g, err := ctguard.New(ctguard.Config{Table: k, Host: k, OnState: func(ctguard.State) { cancel() }})
		if err != nil {
			b.Fatal(err)
		}
		g.Update(s)
		if err := g.Run(ctx); err != nil {
			b.Fatal(err)
		}
		if n := g.Stats().Deleted[ctguard.EndpointGone]; n != 100 {
			b.Fatalf("%d flows deleted, want 100", n)
		}
	}
}

func conntrackTool(b *testing.B, n *namespace) func() {
	b.Helper()
	path, err := exec.LookPath("conntrack")
	if err != nil {
		hostenv.Missing(b, err)
	}
	return func() {
		n.do(func() error { return exec.CommandContext(b.Context(), path, "-L").Run() })
	}
}

func libraryList(b *testing.B, n *namespace) func() {
	b.Helper()
	h, err := vnetlink.NewHandleAt(netns.NsHandle(n.fd), unix.NETLINK_NETFILTER)
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(h.Close)
	return func() {
		flows, err := h.ConntrackTableList(vnetlink.ConntrackTable, unix.AF_INET)
		if err != nil || len(flows) < 10_000 {
			b.Fatalf("%d flows, %v", len(flows), err)
		}
	}
}

// frontendFlows makes n flows to the frontend.
func frontendFlows(n int, endpoint string) []ctguard.Flow {
	flows := make([]ctguard.Flow, n)
	for i := range flows {
		flows[i] = flow(fmt.Sprintf("10.244.%d.%d:%d", 1+i/50000, i%250+1, 1024+i/250), vip4, endpoint)
	}
	return flows
}

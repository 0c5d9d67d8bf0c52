//go:build linux && system

package node

import (
	"fmt"
	"net/netip"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// TestNodeDeadNameFlood has two neighbours fill the packet table with queries that kube-dns never
// answers. The reinjected queries of one of them pile up behind its bandwidth limit.
func TestNodeDeadNameFlood(t *testing.T) {
	testenv.RequireSpeed(t)
	const seconds, floodRate, rate = 6, 4000, 40
	dead := strings.Repeat("dead.", 40) + "example.com."
	withControl(t, func(t *testing.T, guarded bool) {
		n := newCoreDNSNode(t, testbed.KubeadmCorefile)
		for _, pod := range n.dns {
			nft(t, pod.Namespace, fmt.Sprintf("table inet dead { chain input { type filter hook input priority 0; udp dport 53 udp length > %d drop; }; }", len(dead)))
		}
		limited := n.addPod("evil/limited")
		testenv.Must(t, limited.LimitBandwidth(t.Context()))
		flood := testbed.Load{Server: clusterIP4, Names: []string{dead}, Rate: floodRate, Queries: seconds * floodRate, Sockets: 200, Timeout: time.Millisecond}
		floods := streamsOver([]clientPath{{limited.Namespace, "udp"}, {n.addPod("evil/flood").Namespace, "udp"}}, flood)
		if guarded {
			d := n.start("a", intercepting(n)...)
			defer func() {
				if lost := d.metric("dnsguard_intercept_dropped_total", "send_failed"); lost > 0 {
					t.Errorf("%v queries could not be reinjected", lost)
				}
			}()
		}
		defer drive(t, floods)()
		if failed := drive(t, streamsOver(n.clientPaths(), uncachedLoad(clusterIP4, rate, seconds*rate)))(); failed > 0 {
			t.Errorf("%d queries of other clients failed", failed)
		}
	})
}

// busyCore holds the cgroups of the daemon and of a workload that competes with it.
type busyCore struct{ daemon, workload *testenv.CPUGroup }

// newBusyCore must be called before the node is created.
func newBusyCore(t *testing.T) busyCore {
	t.Helper()
	c := busyCore{testenv.NewCPUGroup(t), testenv.NewCPUGroup(t)}
	must(t, c.daemon.Request(100)) // as in the manifest
	must(t, c.workload.Request(2000))
	return c
}

// starve confines the daemon to one core together with a busy loop, until relieve is called.
func (c busyCore) starve(d *daemon) (relieve func()) {
	t := d.t
	t.Helper()
	var allowed unix.CPUSet
	must(t, unix.SchedGetaffinity(0, &allowed))
	core := 0
	for !allowed.IsSet(core) {
		core++
	}
	loop, err := d.n.Node.Start(testbed.Command{Path: "/bin/bash", Args: []string{"-c", "while ((SECONDS < 60)); do :; done"}})
	must(t, err)
	for group, pid := range map[*testenv.CPUGroup]int{c.daemon: d.proc.Pid(), c.workload: loop.Pid()} {
		must(t, group.Add(pid))
		d.n.run("taskset", "--all-tasks", "--cpu-list", "--pid", strconv.Itoa(core), strconv.Itoa(pid))
	}
	return func() {
		must(t, loop.Signal(syscall.SIGKILL))
		must(t, c.daemon.Request(4000))
	}
}

// TestNodeBusyCore checks that a daemon which gets too little CPU for its load fails open, does so
// again after a short pause, serves while kube-dns is down, and returns afterwards.
func TestNodeBusyCore(t *testing.T) {
	testenv.RequireSpeed(t)
	// The load comes from several pods, because a single one would be throttled instead.
	const pods, rate = 8, 1000
	const detection, firstPause = 2, 5 // in seconds
	for name, settings := range map[string][]string{"datapath": nil, "listener": {linkLocalOnly}} {
		t.Run(name, func(t *testing.T) {
			core, n := newBusyCore(t), newNode(t)
			busy := n.clientPaths()[:1:1]
			for len(busy) < pods {
				busy = append(busy, clientPath{n.addPod(fmt.Sprint("default/busy", len(busy))).Namespace, "udp"})
			}
			misses := func(server netip.AddrPort, seconds int) {
				load := uncachedLoad(server, rate/pods, seconds*rate/pods)
				load.Sockets = 2
				streams := streamsOver(n.clientPaths()[1:], uncachedLoad(server, 10, seconds*10))
				for i, p := range busy {
					load.Names = []string{fmt.Sprintf("%d.uncached.example.com.", i)}
					streams = append(streamsOver([]clientPath{p}, load), streams...)
				}
				drive(t, streams)()
				t.Logf("p90 %v", streams[0].result.Percentile(90))
				for _, s := range streams {
					if failed := s.result.FailedAfter(detection * time.Second); failed > 0 {
						t.Errorf("%s: %d queries failed after the first %d s", s.name, failed, detection)
					}
				}
			}
			misses(clusterIP4, detection+1) // the control
			d := n.start("a", append(intercepting(n), settings...)...)
			defer d.stop()
			for _, p := range busy {
				must(t, n.query(p.ns, "udp", linkLocal4, cachedName))
			}

			relieve := core.starve(d)
			misses(linkLocal4, firstPause)
			d.awaitLog("warning cleared", "daemon-slow")
			misses(linkLocal4, detection+1)
			if pauses := d.pauses(); pauses != 2 {
				t.Errorf("%d pauses, want 2", pauses)
			}
			d.expectReady()
			if line := d.logged("firewall"); line != "" {
				t.Errorf("the firewall is blamed: %s", line)
			}

			for _, pod := range n.dns {
				must(t, pod.Hang())
			}
			took := await(t, "a cached answer during the outage", func() bool { return n.query(n.pod.Namespace, "udp", linkLocal4, cachedName) == nil })
			t.Logf("served again %v into an outage", took)
			for _, pod := range n.dns {
				must(t, pod.Resume())
			}
			d.awaitWarning("did not keep up")
			relieve()
			t.Parallel() // the rest only waits
			awaitWithin(t, maxPause, "interception to resume", func() bool { return n.intercepted(n.pod, linkLocal4) })
			taken := d.metric("dnsguard_cache_misses_total")
			if t.Logf("the daemon took %v misses", taken); taken == 0 || taken > 2*detection*rate {
				t.Errorf("want at most those of %d s before each pause", detection)
			}
		})
	}
}

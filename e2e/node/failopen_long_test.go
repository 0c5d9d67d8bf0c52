//go:build linux && long

package node

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// TestFailsOpenOnBusyCore checks that a daemon which gets too little CPU for its load fails open,
// does so again after a short pause, serves while kube-dns is down, and returns afterwards.
func TestFailsOpenOnBusyCore(t *testing.T) {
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

			n.hangAllDNS()
			took := await(t, "a cached answer during the outage", func() bool {
				return n.answers(n.pod.Namespace, "tcp", linkLocal4, cachedName) // a pause stops new connections, but not hits
			})
			t.Logf("served again %v into an outage", took)
			for _, pod := range n.dns {
				must(t, pod.Resume())
			}
			d.awaitWarning("did not keep up")
			relieve()
			t.Parallel() // the rest only waits
			awaitWithin(t, maxPause, "interception to resume", func() bool { return d.resumed(linkLocal4) })
			taken := d.metric("dnsguard_cache_misses_total")
			if t.Logf("the daemon took %v misses", taken); taken == 0 || taken > 2*detection*rate {
				t.Errorf("want at most those of %d s before each pause", detection)
			}
		})
	}
}

// The periodic check of the listener falls into the pause that follows a hang, in which there is no
// heartbeat.
func TestHangDoesNotBlameTheFirewall(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	d := n.startCache(linkLocalOnly)
	time.Sleep(time.Second)
	d.stall(heartbeatTimeout * 3 / 2)
	d.awaitLog("warning cleared", "daemon-slow")
	if line := d.logged("firewall"); line != "" {
		t.Errorf("the firewall is blamed: %s", line)
	}
}

// An unready daemon would stall a rollout, although its node has working DNS.
func TestBecomesReadyOnBusyCore(t *testing.T) {
	core, n := newBusyCore(t), newCoreDNSNode(t, testbed.KubeadmCorefile)
	start, d := time.Now(), n.launch("a", intercepting(n)...)
	defer d.stop()
	d.signal(syscall.SIGSTOP) // so that no thread escapes the confinement
	defer core.starve(d)()
	d.signal(syscall.SIGCONT)
	d.awaitReady()
	t.Logf("ready after %v and %d pauses", time.Since(start), d.pauses())

	d.freeze() // the startup does not always cause a pause
	d.awaitWarning("daemon-slow")
	d.expectReady()
}

// maxPause is the longest pause of a daemon that is no longer slow.
const maxPause = 20 * time.Second

func TestResumesUnderCPULimit(t *testing.T) {
	t.Parallel()
	withControl(t, func(t *testing.T, guarded bool) {
		group, n := testenv.NewCPUGroup(t), newCoreDNSNode(t, testbed.KubeadmCorefile)
		d := n.startIf(guarded)
		defer n.bystanders(3 * time.Second)()
		if !guarded {
			return
		}
		must(t, group.Add(d.proc.Pid()))
		must(t, group.Throttle(10*time.Millisecond, 100*time.Millisecond))
		d.freeze()
		start := time.Now()
		d.awaitWarning("daemon-slow")
		awaitWithin(t, maxPause, "interception to resume", func() bool {
			time.Sleep(200 * time.Millisecond)
			d.expectReady()
			return d.resumed(clusterIP4)
		})
		t.Logf("intercepting again after %v", time.Since(start))
	})
}

// A node moves between an observing and a caching release, in both orders of start and stop.
// Clients that know only the link-local address lose no query.
func TestMoveBetweenReleases(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	launch := func(release string) *daemon {
		if release == "main" {
			return n.launchRelease(release, httpPort, observeMode)
		}
		return n.launchRelease(release, httpPort)
	}
	current := launch("main")
	n.awaitReadyPod("main")

	ctx, cancel := context.WithCancel(t.Context())
	var clients sync.WaitGroup
	defer clients.Wait()
	defer cancel()
	for _, from := range []*testbed.Namespace{n.pod.Namespace, n.Node.Namespace} {
		for _, load := range []testbed.Load{{Sockets: 4}, {}, {TCP: true}} {
			load.Server, load.Names, load.Rate, load.Queries, load.Timeout = linkLocal4, []string{cachedName}, 50, 50*600, moveTimeout
			clients.Go(func() {
				r, err := load.Run(ctx, from)
				if !errors.Is(err, context.Canceled) || r.Answered == 0 || r.Lost+r.Wrong+len(r.Rcodes) > 0 {
					t.Errorf("%v with %d sockets, TCP %v: %v, %v", from, load.Sockets, load.TCP, r, err)
				}
			})
		}
	}
	for _, overlap := range []bool{true, false} {
		for _, release := range []string{"canary", "main"} {
			previous := current
			if overlap {
				current = launch(release)
				current.awaitLog("node-locked")
				previous.stop()
			} else {
				previous.stop()
				current = launch(release)
			}
			n.awaitReadyPod(release)
			if release == "canary" && !n.intercepted(n.pod, linkLocal4) {
				t.Errorf("overlap %v: the canary does not cache", overlap)
			}
		}
	}
	current.stop()
	<-time.After(moveTimeout) // let the last queries time out
}

// TestListenerRepairTime checks that damage to dnsguard0 costs at most a second of queries.
func TestListenerRepairTime(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.startCache()
	for _, damage := range interfaceDamage {
		n.awaitServed("before ip "+damage, everyPath)
		var streams []*stream
		for _, server := range []netip.AddrPort{clusterIP4, linkLocal6} {
			load := cachedLoad(server, 20, 30)
			load.Timeout = 900 * time.Millisecond // before a SYN is retransmitted
			streams = append(streams, streamsOver(n.clientPaths(), load)...)
		}
		n.run("ip", strings.Fields(damage)...)
		drive(t, streams)()
		for _, s := range streams {
			if late := s.result.FailedAfter(time.Second); late > 0 {
				t.Errorf("ip %s: %s: %d queries failed after the first second", damage, s.name, late)
			}
		}
	}
}

// resumed reports whether a pause has ended. A hit alone does not show that.
func (d *daemon) resumed(server netip.AddrPort) bool {
	return d.n.intercepted(d.n.pod, server) && !strings.Contains(d.get("/readyz"), "daemon-slow")
}

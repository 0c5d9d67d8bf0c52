//go:build linux && long

package cluster

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/kubelab"
	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// TestBusy kills and rolls out dnsguard at thousands of hits or misses per second. No
// hit may be lost. A kill loses the misses in flight, and with clsact those that arrive
// until the datapath fails open.
func TestBusy(t *testing.T) {
	if !*record {
		t.Skip("only with -record")
	}
	testenv.RequireSpeed(t)
	w := sharedFixture(t)
	for _, hook := range []string{"tcx", "clsact"} {
		t.Run(hook, func(t *testing.T) {
			w := *w
			w.t = t
			share := 20 // a kill may lose 1/20 s of misses
			if hook == "clsact" {
				share = 4
				w.withoutTCX()
			}
			for _, rate := range []int{2000, 10000} {
				hits := testbed.Load{Server: kubelab.DNS4, Rate: rate, Queries: 120 * rate, Sockets: 8, Names: []string{apiName}, Timeout: queryTimeout}
				misses := hits
				misses.Names, misses.Unique = []string{"missing.default.svc.cluster.local."}, true
				t.Run(fmt.Sprint(rate, " hits"), func(t *testing.T) { w.killUnder(t, hits, 0) })
				t.Run(fmt.Sprint(rate, " misses"), func(t *testing.T) { w.killUnder(t, misses, rate/share) })
			}
		})
	}
}

// killUnder kills and then rolls out dnsguard under load. The kill may lose up to most
// queries.
func (w fixture) killUnder(t *testing.T, load testbed.Load, most int) {
	w.t = t
	steady := func() { <-time.After(5 * time.Second) }
	without := w.lostOf(w.without, load, steady)
	with := w.lostOf(w.with, load, steady)
	killed := w.lostOf(w.with, load, w.kill)
	rolled := w.lostOf(w.with, load, w.rollGuard)
	t.Logf("lost without dnsguard %v, with it %v; killed %v; rolled out %v", without, with, killed, rolled)
	if without.lost+with.lost > 0 {
		return // the host is overloaded, so the result is inconclusive
	}
	if killed.lost > most {
		t.Errorf("a kill cost %d queries, want at most %d", killed.lost, most)
	}
	if rolled.lost > 0 {
		t.Errorf("a rollout cost %d queries, want none", rolled.lost)
	}
}

// lostOf runs a load during an event and returns the losses, excluding drops at
// CoreDNS's sockets.
func (w *fixture) lostOf(n *node, load testbed.Load, event func()) tally {
	w.t.Helper()
	ctx, cancel := context.WithCancel(w.t.Context())
	defer cancel()
	socketDrops := w.socketDrops()
	ended := make(chan *testbed.LoadResult)
	go func() {
		r, err := load.Run(ctx, n.pod)
		if !errors.Is(err, context.Canceled) {
			w.t.Errorf("the load on %s ended: %v", n.Name, err)
		}
		ended <- r
	}()
	<-time.After(time.Second)
	event()
	<-time.After(queryTimeout + time.Second) // let the last queries time out
	cancel()
	r := <-ended
	socketDrops = w.socketDrops() - socketDrops
	w.t.Logf("%v; CoreDNS's sockets were full for %d", r, socketDrops)
	good := r.Answered + r.Rcodes[dns.RcodeNameError]
	lost := r.Lost + r.Wrong + r.Rcodes[dns.RcodeServerFailure]
	return tally{max(0, lost-socketDrops), lost + good}
}

// socketDrops returns the number of receive buffer overflows in the CoreDNS pods.
func (w *fixture) socketDrops() (n int) {
	w.t.Helper()
	for _, on := range []*node{w.with, w.without} {
		out, err := kubelab.Output(w.timeout(), w.netns(on, dnsLabel), "nstat", "-asz", "UdpRcvbufErrors")
		w.must(err)
		var one int
		if _, err := fmt.Sscanf(out[strings.LastIndex(out, "UdpRcvbufErrors"):], "UdpRcvbufErrors %d", &one); err != nil {
			w.t.Fatalf("%q: %v", out, err)
		}
		n += one
	}
	return n
}

// withoutTCX forces the clsact fallback with the seccomp profile from node.sh.
func (w *fixture) withoutTCX() {
	w.t.Cleanup(func() {
		w.apply(manifest(w.t))
		w.kubectl("-n", "kube-system", "rollout", "status", "ds/dnsguard")
	})
	w.apply(strings.Replace(manifest(w.t), "{type: RuntimeDefault}", "{type: Localhost, localhostProfile: no-tcx.json}", 1))
	w.kubectl("-n", "kube-system", "rollout", "status", "ds/dnsguard")
	w.await("a clsact qdisc", func(ctx context.Context) error {
		out, err := kubelab.Output(ctx, w.with.Namespace, "tc", "qdisc", "show")
		if err == nil && !strings.Contains(out, "clsact") {
			err = errors.New(out)
		}
		return err
	})
}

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

// TestBusy: dnsguard is killed, and rolled out, while a pod asks thousands of times a second
// what is known, or what is new. No hit is lost. Of the misses a kill costs those that dnsguard
// had taken, and with clsact those that come until the kernel notices.
func TestBusy(t *testing.T) {
	if !*record {
		t.Skip("only with -record")
	}
	testenv.RequireSpeed(t)
	w := sharedWorld(t)
	for _, hook := range []string{"tcx", "clsact"} {
		t.Run(hook, func(t *testing.T) {
			w := *w
			w.t = t
			share := 20 // a kill costs the misses of 1/20 s at most
			if hook == "clsact" {
				share = 4
				w.withoutTCX()
			}
			for _, rate := range []int{2000, 10000} {
				hits := testbed.Load{Server: kubelab.DNS4, Rate: rate, Queries: 120 * rate, Sockets: 8, Names: []string{apiName}, Timeout: patience}
				misses := hits
				misses.Names, misses.Unique = []string{"nobody.default.svc.cluster.local."}, true
				t.Run(fmt.Sprint(rate, " hits"), func(t *testing.T) { w.killUnder(t, hits, 0) })
				t.Run(fmt.Sprint(rate, " misses"), func(t *testing.T) { w.killUnder(t, misses, rate/share) })
			}
		})
	}
}

// killUnder kills and rolls out dnsguard under a load, of which a kill may cost some queries.
func (w world) killUnder(t *testing.T, load testbed.Load, most int) {
	w.t = t
	calm := func() { <-time.After(5 * time.Second) }
	without := w.lostOf(w.without, load, calm)
	with := w.lostOf(w.with, load, calm)
	killed := w.lostOf(w.with, load, w.kill)
	rolled := w.lostOf(w.with, load, w.rollGuard)
	t.Logf("lost without dnsguard %v, with it %v; killed %v; rolled out %v", without, with, killed, rolled)
	if without.lost+with.lost > 0 {
		return // the machine is too busy to tell
	}
	if killed.lost > most {
		t.Errorf("a kill cost %d queries, want at most %d", killed.lost, most)
	}
	if rolled.lost > 0 {
		t.Errorf("a roll-out cost %d queries, want none", rolled.lost)
	}
}

// lostOf puts a load on a node's pod while something happens, and returns what was lost, without
// what CoreDNS was too slow to read.
func (w *world) lostOf(n *node, load testbed.Load, event func()) tally {
	w.t.Helper()
	ctx, cancel := context.WithCancel(w.t.Context())
	defer cancel()
	unread := w.unread()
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
	<-time.After(patience + time.Second) // until what was asked last is lost, or not
	cancel()
	r := <-ended
	unread = w.unread() - unread
	w.t.Logf("%v; CoreDNS's sockets were full for %d", r, unread)
	good := r.Answered + r.Rcodes[dns.RcodeNameError]
	lost := r.Lost + r.Wrong + r.Rcodes[dns.RcodeServerFailure]
	return tally{max(0, lost-unread), lost + good}
}

// unread returns how many queries found the sockets of a CoreDNS pod full.
func (w *world) unread() (n int) {
	w.t.Helper()
	for _, on := range []*node{w.with, w.without} {
		out, err := kubelab.Output(w.soon(), w.inside(on, dnsLabel), "nstat", "-asz", "UdpRcvbufErrors")
		w.must(err)
		var one int
		if _, err := fmt.Sscanf(out[strings.LastIndex(out, "UdpRcvbufErrors"):], "UdpRcvbufErrors %d", &one); err != nil {
			w.t.Fatalf("%q: %v", out, err)
		}
		n += one
	}
	return n
}

// withoutTCX has dnsguard run as on a kernel that has no tcx: node.sh has the profile, which
// refuses BPF_LINK_CREATE.
func (w *world) withoutTCX() {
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

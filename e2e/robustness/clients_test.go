//go:build linux

package robustness

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/dnsguard/dnsguard/e2e/robustness/check"
	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// client is a kind of client. It has a twin on each node, in a pod of its own.
type client struct {
	check.Client
	libc   testbed.Libc // if empty, the client sends each query once and has no search list
	ipv6   bool
	noEDNS bool // so a large answer is truncated
	rhythm rhythm
	denied bool // by a policy that is older than the pod
	late   bool // the network plugin admits the pod only after its first queries
}

// rhythm is how a client spaces its rounds, in each of which it resolves all its names.
type rhythm int

const (
	steady     rhythm = iota // lookups are spread evenly
	quiet                    // a burst, then a pause that outlasts a pod's first lease
	churning                 // a burst from a new pod, which takes the address of the last one
	restarting               // like steady, but each outage replaces the pod, which then runs through the recovery
	pooled                   // one burst, and then more only while kube-dns fails, as with a connection pool
)

const (
	roundTime = 3 * time.Second
	quietTime = 7 * time.Second
	// containerStart is the time from a pod's veth to its first query, in which dnsguard attaches
	// to it.
	containerStart = 200 * time.Millisecond
	// admission is the time from a late pod's first query until the network plugin admits it.
	admission = time.Second
)

var clients = []*client{
	{Client: check.Client{Kind: "glibc", Search: true, RetriesOverTCP: true}, libc: testbed.Glibc},
	{Client: check.Client{Kind: "musl6", Search: true}, libc: testbed.Musl, ipv6: true},
	{Client: check.Client{Kind: "udp"}},
	{Client: check.Client{Kind: "udp6-pinned", Pinned: true}, ipv6: true},
	{Client: check.Client{Kind: "tcp6", TCP: true}, ipv6: true},
	{Client: check.Client{Kind: "tcp-pinned", TCP: true, Pinned: true}},
	{Client: check.Client{Kind: "link-local", LinkLocal: true}, noEDNS: true},
	{Client: check.Client{Kind: "link-local-pinned", LinkLocal: true, Pinned: true}},
	{Client: check.Client{Kind: "host-udp6", Host: true}, ipv6: true, noEDNS: true},
	{Client: check.Client{Kind: "host-udp-pinned", Host: true, Pinned: true}},
	{Client: check.Client{Kind: "host-tcp-pinned", Host: true, TCP: true, Pinned: true}},
	{Client: check.Client{Kind: "host-link-local", Host: true, LinkLocal: true}},
	{Client: check.Client{Kind: "quiet"}, rhythm: quiet},
	{Client: check.Client{Kind: "new"}, rhythm: churning},
	{Client: check.Client{Kind: "denied"}, rhythm: quiet, denied: true},
	{Client: check.Client{Kind: "denied-tcp", TCP: true}, rhythm: quiet, denied: true},
	{Client: check.Client{Kind: "restarted6"}, rhythm: restarting, ipv6: true},
	{Client: check.Client{Kind: "restarted-tcp", TCP: true}, rhythm: restarting},
	{Client: check.Client{Kind: "restarted-denied"}, rhythm: restarting, denied: true},
	{Client: check.Client{Kind: "opted-out", OptedOut: true, Search: true, RetriesOverTCP: true}, libc: testbed.Glibc},
	{Client: check.Client{Kind: "opted-out6-pinned", OptedOut: true, Pinned: true}, ipv6: true},
	{Client: check.Client{Kind: "pooled", Search: true}, libc: testbed.Musl, rhythm: pooled},
	{Client: check.Client{Kind: "pooled6"}, rhythm: pooled, ipv6: true},
	{Client: check.Client{Kind: "pooled-late"}, rhythm: pooled, late: true},
}

// podMetadata returns the additional metadata of the client's Pod, in YAML flow style.
func (c *client) podMetadata() string {
	if c.OptedOut {
		return `annotations: {dnsguard.io/intercept: "false"}`
	}
	return ""
}

// runClient makes the client's lookups until ctx is done, and waits for their results.
func (w *world) runClient(ctx context.Context, c *client) {
	var twins [2]resolver
	for i, n := range w.nodes {
		twins[i] = newResolver(n, c)
		defer twins[i].close()
	}
	var pending sync.WaitGroup
	defer pending.Wait()

	pod := c.Kind
	if c.denied {
		w.openAt(-check.Forever, check.Denied, pod)
	}
	if c.late {
		pending.Go(func() { w.admitLate(c) })
	}
	spread := c.rhythm == steady || c.rhythm == restarting
	wasDown := false
	for serial := 0; ctx.Err() == nil; serial++ {
		down := w.holds(check.Outage, check.Unsynced)
		restarts := c.rhythm == restarting && down && !wasDown
		wasDown = down
		if c.rhythm == churning || restarts {
			pending.Wait()
			if ctx.Err() != nil {
				return
			}
			pod = fmt.Sprint(c.Kind, "-", serial)
			if !w.startPod(c, pod, serial) {
				return
			}
		}

		names := w.declareNames(c, serial)
		for _, n := range names {
			l := check.Lookup{Client: c.Client, Pod: pod, Name: n.Name}
			pending.Go(func() { w.lookUp(l, n, twins) })
			if spread && !sleep(ctx, jitter(roundTime/time.Duration(len(names)))) {
				return
			}
		}
		switch c.rhythm {
		case quiet:
			sleep(ctx, jitter(quietTime))
		case churning:
			sleep(ctx, jitter(roundTime))
		case pooled:
			sleep(ctx, jitter(roundTime))
			w.awaitIncident(ctx)
		}
	}
}

// admitLate ends the denial with which a late client's pod starts.
func (w *world) admitLate(c *client) {
	defer w.openAt(-warmUp, check.Denied, c.Kind)()
	time.Sleep(admission)
	w.onBoth(func(n *node) error { return n.setDenied(c.Kind, false) })
}

// awaitIncident returns within a second of a failure of kube-dns, or when ctx is done.
func (w *world) awaitIncident(ctx context.Context) {
	for ctx.Err() == nil && !w.holds(check.Outage, check.Lossy, check.Unsynced) {
		sleep(ctx, jitter(time.Second))
	}
}

// startPod replaces the client's pod on both nodes. It fails the test and returns false on an
// error.
func (w *world) startPod(c *client, pod string, serial int) bool {
	// Every third churning pod is denied, and must not inherit its predecessor's lease.
	denied := c.denied || (c.rhythm == churning && serial%3 == 2)
	if denied {
		w.openAt(-check.Forever, check.Denied, pod)
	}
	if !w.onBoth(func(n *node) error { return n.replacePod(c.Kind, pod, denied) }) {
		return false
	}
	if !denied { // a policy must apply however soon the pod sends a query
		time.Sleep(containerStart)
	}
	return true
}

// jitter shortens d by up to a fifth, so that clients drift against each other and against
// the daemon's timers.
func jitter(d time.Duration) time.Duration { return d - rand.N(d/5) }

// lookUp resolves a name on both nodes at once and records the results.
func (w *world) lookUp(l check.Lookup, n name, twins [2]resolver) {
	l.At = w.now()
	var wg sync.WaitGroup
	for i, result := range []*check.Result{guarded: &l.Guarded, control: &l.Control} {
		wg.Go(func() {
			*result = twins[i].resolve(n)
			result.Took = w.now() - l.At
		})
	}
	wg.Wait()
	w.addLookup(l)
}

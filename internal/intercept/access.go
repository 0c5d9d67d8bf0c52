package intercept

import (
	"context"
	"net/netip"
	"sync"
	"time"

	"github.com/dnsguard/dnsguard/datapath"
)

const (
	// shortLease is the length of a client's first lease, because some policy engines program a
	// new pod's rules a few seconds after it starts. Leases granted during an outage are as short.
	shortLease = 5 * time.Second
	// reprobeInterval rate-limits the probes that no query is waiting for.
	reprobeInterval = 5 * time.Second

	// A pod can send from any source address, so state is bounded per veth. A dual-stack pod that
	// uses the ClusterIPs and the link-local addresses counts as four clients.
	maxClientsPerVeth = 32
	maxHeldPerVeth    = 512
)

// accessHooks connect the lease table to the rest of the package.
type accessHooks struct {
	// control sends one probe from the node and reports whether it was answered.
	control func(ctx context.Context, server netip.Addr) bool
	// controlsLost is called when no control of a series was answered.
	controlsLost func()
	// bypassed is called when an allowed client was denied or removed.
	bypassed func(pod netip.Addr)
	// changed is called when the node became cut off, or no longer is.
	changed func()
}

// access is the lease table of one datapath. Its methods are safe for concurrent use.
type access struct {
	datapath packetPath
	hooks    accessHooks
	ctx      context.Context //nolint:containedctx // bounds the goroutines that packets and timers start
	cancel   context.CancelFunc
	tasks    sync.WaitGroup

	mu       sync.Mutex
	settings *Settings
	veths    map[int]*veth
	paths    map[netip.Addr]*path // by server address
	cutOff   bool
	endWatch context.CancelFunc // stops watchCutOff; nil while the upstream is usable
	stats    ProbeStats
	deferred []func() // run by unlock
}

type veth struct {
	clients map[datapath.Key]*client
	held    int // queries waiting for a probe
}

// client is one source address on a veth, querying one server address.
type client struct {
	datapath.Origin
	veth *veth

	verdict Verdict
	lease   action // serve or serveCached, until expires
	expires time.Time
	renewal *time.Timer
	used    time.Time // last query seen by the daemon; the datapath tracks kernel hits

	replies    int       // answered probes
	firstReply time.Time // since the last denial
	lastReply  time.Time

	round     *round // nil unless probes are in flight
	lastRound time.Time
	held      []func(action)
}

func newAccess(d packetPath, s *Settings, hooks accessHooks) *access {
	a := &access{datapath: d, hooks: hooks, veths: map[int]*veth{}, paths: map[netip.Addr]*path{}}
	a.ctx, a.cancel = context.WithCancel(context.Background())
	a.update(s)
	return a
}

// unlock unlocks the table and then runs the callbacks that were queued while it was locked.
func (a *access) unlock() {
	deferred := a.deferred
	a.deferred = nil
	a.mu.Unlock()
	for _, f := range deferred {
		f()
	}
}

// update applies new settings.
func (a *access) update(s *Settings) {
	a.mu.Lock()
	defer a.unlock()
	if a.settings != nil && a.settings.outage() && !s.outage() {
		for _, p := range a.paths {
			p.lostAt, p.losses = time.Time{}, 0
		}
	}
	a.settings = s
	switch watch := s.UpstreamUnusable && s.CheckAccess; {
	case watch && a.endWatch == nil:
		ctx, cancel := context.WithCancel(a.ctx)
		a.endWatch = cancel
		a.tasks.Go(func() { a.watchCutOff(ctx) })
	case !watch && a.endWatch != nil:
		a.endWatch()
		a.endWatch, a.cutOff = nil, false
	}
}

// close stops all probes and releases held queries with the action bypass. Leases stay valid.
func (a *access) close() {
	a.mu.Lock()
	a.cancel()
	for c := range a.clients {
		c.stopRenewal()
		a.release(c, bypass)
	}
	a.unlock()
	a.tasks.Wait()
}

// leased returns the action of the client's lease, if it has one. It is the fast path of check.
func (a *access) leased(key datapath.Key) (action, bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.useLease(a.find(key))
}

// check calls done once with the action for a query, which is never hold. It does not block. If
// the query has to wait for a probe, done is called from another goroutine within probeWindow.
func (a *access) check(origin datapath.Origin, done func(action)) {
	a.mu.Lock()
	defer a.unlock()
	a.enqueue(a.findOrAdd(origin), done)
}

// admit is check for a query on an established TCP connection. It blocks.
func (a *access) admit(key datapath.Key) action {
	result := make(chan action, 1)
	a.mu.Lock()
	a.enqueue(a.find(key), func(act action) { result <- act })
	a.unlock()
	return <-result
}

// bypassReason returns the reason under which a bypassed query of the client is counted.
func (a *access) bypassReason(key datapath.Key) datapath.Reason {
	a.mu.Lock()
	defer a.mu.Unlock()
	switch c := a.find(key); {
	case a.ctx.Err() != nil:
		return datapath.ReasonShutdown
	case c == nil || c.veth.held >= maxHeldPerVeth:
		return datapath.ReasonOverload
	case c.verdict != Denied && a.outage(c.Server):
		return datapath.ReasonUpstream
	default:
		return datapath.ReasonDenied
	}
}

// reprobe probes a pod ahead of its renewal, because one of its queries is unanswered.
func (a *access) reprobe(pod netip.Addr) {
	a.mu.Lock()
	defer a.unlock()
	for c := range a.clients {
		if a.datapath.PodOf(c.Key) == pod && time.Now().Before(c.expires) && time.Since(c.lastRound) >= reprobeInterval {
			a.startRound(c)
		}
	}
}

// removeVeth deletes the clients of a veth, so that a pod that reuses the ifindex starts unknown.
func (a *access) removeVeth(ifindex int) {
	a.mu.Lock()
	defer a.unlock()
	if v := a.veths[ifindex]; v != nil {
		for _, c := range v.clients {
			a.remove(c)
		}
		delete(a.veths, ifindex)
	}
}

// The methods below require a.mu.

// clients iterates over all clients in random order.
func (a *access) clients(yield func(*client) bool) {
	for _, v := range a.veths {
		for _, c := range v.clients {
			if !yield(c) {
				return
			}
		}
	}
}

func (a *access) find(key datapath.Key) *client {
	if v := a.veths[key.Ifindex]; v != nil {
		return v.clients[key]
	}
	return nil
}

// findOrAdd returns nil if the veth has too many active clients.
func (a *access) findOrAdd(origin datapath.Origin) *client {
	v := a.veths[origin.Ifindex]
	if v == nil {
		v = &veth{clients: map[datapath.Key]*client{}}
		a.veths[origin.Ifindex] = v
	}
	c := v.clients[origin.Key]
	if c == nil {
		if len(v.clients) >= maxClientsPerVeth && !a.evict(v) {
			return nil
		}
		c = &client{veth: v}
		v.clients[origin.Key] = c
	}
	c.Origin = origin // the MAC addresses may have changed
	return c
}

// evict removes one idle client. It keeps denials. Otherwise a denied pod could cycle through source
// addresses to hide its verdict, and cause a full series of probes and controls for each.
func (a *access) evict(v *veth) bool {
	for _, c := range v.clients {
		if c.verdict != Denied && time.Now().After(c.expires) && time.Since(c.lastRound) >= reprobeInterval {
			a.remove(c)
			return true
		}
	}
	return false
}

func (a *access) remove(c *client) {
	a.endRound(c)
	a.revoke(c)
	a.release(c, bypass)
	_ = a.datapath.DeleteLease(c.Key) // already gone if the veth is
	delete(c.veth.clients, c.Key)
}

func (a *access) useLease(c *client) (action, bool) {
	now := time.Now()
	if c == nil || a.cutOff || !now.Before(c.expires) {
		return bypass, false
	}
	c.used = now
	return c.lease, true
}

// enqueue arranges for done to be called with the action for one query of c, which may be nil.
func (a *access) enqueue(c *client, done func(action)) {
	act, leased := a.useLease(c)
	if leased || c == nil || c.veth.held >= maxHeldPerVeth || a.ctx.Err() != nil {
		a.deferred = append(a.deferred, func() { done(act) })
		return
	}
	c.held = append(c.held, done)
	c.veth.held++
	if !a.settings.CheckAccess {
		a.apply(c, observation{probes: answered})
		return
	}

	var o observation
	if a.outage(c.Server) {
		o.controls = lost
	}
	if a.apply(c, o) == hold || time.Since(c.lastRound) >= reprobeInterval {
		a.startRound(c)
	}
}

// apply completes o with the client's state, and carries out the decision.
func (a *access) apply(c *client, o observation) action {
	// A lease granted now must respect forwardLimit until it expires.
	o.cutOff, o.last, o.sinceReply = a.cutOff, c.verdict, time.Now().Add(shortLease).Sub(c.lastReply)
	verdict, act := decide(o)
	switch {
	case act == hold:
		return hold
	case verdict == Denied:
		a.revoke(c)
		// When the entry expires, the next query reaches the daemon and triggers a probe.
		_ = a.datapath.SetBypass(c.Key, reprobeInterval) // on failure the daemon reinjects each query
	case act == bypass:
	case o.probes == answered && time.Since(c.firstReply) >= renewAfter(shortLease):
		a.grant(c, act, a.settings.Lease)
	default:
		a.grant(c, act, min(shortLease, a.settings.Lease))
	}
	c.verdict = verdict
	a.release(c, act)
	return act
}

// renewAfter returns the age at which a lease is renewed: early enough for a round of probes.
func renewAfter(lease time.Duration) time.Duration { return lease - max(lease/10, time.Second) }

// grant extends the client's lease to d from now.
func (a *access) grant(c *client, act action, d time.Duration) {
	c.lease = act
	expires := time.Now().Add(d)
	if !expires.After(c.expires) {
		return
	}
	c.expires = expires
	_ = a.datapath.SetLease(c.Key, d) // on failure the daemon answers each query
	c.stopRenewal()
	c.renewal = time.AfterFunc(renewAfter(d), func() {
		a.mu.Lock()
		defer a.unlock()
		if a.ctx.Err() != nil || !c.expires.Equal(expires) {
			return
		}
		// A client that is idle now waits one round trip on its next query instead.
		if min(time.Since(c.used), time.Since(a.datapath.LastUsed(c.Key))) < d/3 {
			a.startRound(c)
		}
	})
}

func (c *client) stopRenewal() {
	if c.renewal != nil {
		c.renewal.Stop()
	}
}

// revoke ends the client's lease, and with it all TCP connections of its pod.
func (a *access) revoke(c *client) {
	if c.verdict != Allowed {
		return
	}
	c.stopRenewal()
	c.expires, c.firstReply = time.Time{}, time.Time{}
	pod := a.datapath.PodOf(c.Key)
	a.deferred = append(a.deferred, func() { a.hooks.bypassed(pod) })
}

// release ends the wait of the client's held queries.
func (a *access) release(c *client, act action) {
	for _, done := range c.held {
		a.deferred = append(a.deferred, func() { done(act) })
	}
	c.veth.held -= len(c.held)
	c.held = nil
}

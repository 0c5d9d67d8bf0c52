//go:build linux

package access

import (
	"context"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/dnsguard/dnsguard/datapath"
	"github.com/dnsguard/dnsguard/internal/health"
)

const (
	// shortLease is the length of a client's first lease, because some policy engines program a
	// new pod's rules a few seconds after it starts. Leases granted during an outage are as short.
	shortLease = 5 * time.Second
	// reprobeInterval rate-limits the probes that no query is waiting for.
	reprobeInterval = 5 * time.Second
	// indirectInterval replaces it after an indirect reply. A DNS proxy may log every probe as a
	// violation of the pod's policy.
	indirectInterval = 5 * time.Minute

	// A pod can send from any source address, so state is bounded per veth. A dual-stack pod that
	// uses the ClusterIPs and the link-local addresses counts as four clients.
	maxClientsPerVeth = 32
	maxHeldPerVeth    = 512
)

// Config is fixed for the life of a [Table].
type Config struct {
	Datapath Datapath
	Health   Health
	// CheckAccess enables access probes. Without them every client gets a lease.
	CheckAccess bool
	// ClusterDomain is in wire format. Probes query its SOA record.
	ClusterDomain []byte
	// Revoked is called with the pod of an allowed client that lost its access or was removed.
	Revoked func(pod netip.Addr)
}

// Settings can change while a [Table] is in use.
type Settings struct {
	// Lease is how long an answered probe is valid.
	Lease time.Duration
	// BypassUnknown never holds the queries of a client that has not been allowed yet. They are
	// bypassed while it is probed.
	BypassUnknown bool
	// Strict relaxes nothing in an outage: clients without a verdict are bypassed, and nothing is
	// forwarded for a client later than 5 minutes after its last answered probe.
	Strict bool
}

// Datapath is the part of [datapath.Datapath] that sends probes and enforces leases.
type Datapath interface {
	Probe(origin datapath.Origin, query []byte) error
	SetLease(key datapath.Key, ttl time.Duration) error
	SetBypass(key datapath.Key, why datapath.Reason, ttl time.Duration) error
	DeleteLease(key datapath.Key) error
	LastUsed(key datapath.Key) time.Time
	PodOf(key datapath.Key) netip.Addr
}

// Health is the part of [health.Monitor] that tells a policy from an outage.
type Health interface {
	State() health.State
	StateFor(server netip.Addr) health.State
	SendNodeProbe(server netip.Addr)
	AnsweredNodeProbes(server netip.Addr, from, to time.Time) (answered int)
	OtherFamilyResponded(server netip.Addr, since time.Time) bool
	PodAnswered()
}

// Table holds the leases of one datapath. It is safe for concurrent use.
type Table struct {
	config Config
	ctx    context.Context // bounds the goroutines that packets and timers start
	cancel context.CancelFunc
	tasks  sync.WaitGroup

	mu       sync.Mutex
	settings Settings
	veths    map[int]*veth
	probes   uint64 // sent

	noEndpoints     bool      // see SetNoEndpoints
	lastNoEndpoints time.Time // when noEndpoints was last known to be true
}

type veth struct {
	clients map[datapath.Key]*client
	held    int // queries waiting for a probe
}

// client is one source address on a veth, querying one server address.
type client struct {
	datapath.Origin
	veth *veth

	verdict    Verdict
	bypassedAt time.Time // when the verdict became Denied or Indirect
	expires    time.Time // of the lease
	renewal    *time.Timer
	used       time.Time // last query seen by the daemon; the datapath tracks kernel hits

	firstReply time.Time // since the last denial
	lastReply  time.Time
	unanswered int                           // probes since then
	awaited    map[uint16]context.CancelFunc // by ID: called with the reply to a probe of [Table.Probe]

	round     *round // nil unless probes are in flight
	lastRound time.Time
	held      []func(Action)
}

// New returns an empty Table. The caller must call Close.
func New(c Config, s Settings) *Table {
	t := &Table{config: c, settings: s, veths: map[int]*veth{}}
	t.ctx, t.cancel = context.WithCancel(context.Background())
	return t
}

// Close stops all probes and releases held queries with the action Bypass. Leases stay valid.
func (t *Table) Close() {
	var held []func(Action)
	t.mu.Lock()
	t.cancel()
	for c := range t.clients {
		c.stopRenewal()
		held = append(held, c.takeHeld()...)
	}
	t.mu.Unlock()
	release(held, Bypass)
	t.tasks.Wait()
}

// Update applies s. If that is a change, all verdicts and leases end, since they were reached under
// other rules.
func (t *Table) Update(s Settings) {
	var outdated []int
	t.mu.Lock()
	if s != t.settings {
		t.settings, outdated = s, slices.Collect(maps.Keys(t.veths))
	}
	t.mu.Unlock()
	for _, ifindex := range outdated {
		t.RemoveVeth(ifindex)
	}
}

// SetNoEndpoints says whether a current watch shows that the DNS Service has no serving endpoint. An
// outage is then known to be real, so it does not count against the limit on forwarding.
func (t *Table) SetNoEndpoints(none bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.noEndpoints {
		t.lastNoEndpoints = time.Now()
	}
	t.noEndpoints = none
}

// Leased reports whether the client has a lease, and so the action Serve. It is the fast path of Check.
func (t *Table) Leased(key datapath.Key) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.find(key).useLease()
}

// Check calls done once with the action for a query. It does not block. If the query has to wait for
// a probe, done is called from another goroutine within 600 ms.
func (t *Table) Check(origin datapath.Origin, done func(Action)) {
	t.mu.Lock()
	act := t.decideQuery(t.findOrAdd(origin), done)
	t.mu.Unlock()
	if act != hold {
		done(act)
	}
}

// Admit is Check for a query on an established TCP connection. It blocks.
func (t *Table) Admit(key datapath.Key) Action {
	result := make(chan Action, 1)
	t.mu.Lock()
	act := t.decideQuery(t.find(key), func(act Action) { result <- act })
	t.mu.Unlock()
	if act == hold {
		return <-result
	}
	return act
}

// Recheck probes a client that got ServeCached, because kube-dns may have recovered without the health
// monitor having noticed yet. It does not block, and calls done once, when a series of probes ends.
func (t *Table) Recheck(key datapath.Key, done func(allowed bool)) {
	t.mu.Lock()
	c := t.find(key)
	leased := c.useLease()
	// A veth that reached maxHeldPerVeth would lose its cached answers too.
	if leased || c == nil || c.verdict.bypassed() || c.veth.held >= maxHeldPerVeth/2 || t.ctx.Err() != nil {
		t.mu.Unlock()
		done(leased)
		return
	}
	defer t.mu.Unlock()
	sentBefore := c.unanswered
	c.hold(func(act Action) {
		t.mu.Lock()
		probed := c.unanswered != sentBefore
		t.mu.Unlock()
		if act == Serve || probed {
			done(act == Serve)
		} else { // it joined a series after the last probe
			t.Recheck(key, done)
		}
	})
	t.ensureRound(c)
}

// Verdict returns the client's latest verdict, whether or not it has a lease.
func (t *Table) Verdict(key datapath.Key) Verdict {
	t.mu.Lock()
	defer t.mu.Unlock()
	if c := t.find(key); c != nil {
		return c.verdict
	}
	return Unknown
}

// BypassReason returns the reason under which a bypassed query of the client is counted.
func (t *Table) BypassReason(key datapath.Key) datapath.Reason {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch c := t.find(key); {
	case t.ctx.Err() != nil:
		return datapath.ReasonShutdown
	case c == nil || c.veth.held >= maxHeldPerVeth:
		return datapath.ReasonOverload
	case c.verdict == Denied:
		return datapath.ReasonDenied
	case c.verdict != Indirect && t.outage(c):
		return datapath.ReasonUpstream
	default:
		return datapath.ReasonUnverified
	}
}

// RemoveVeth deletes the clients of a veth, so that a pod that reuses the ifindex starts unknown.
func (t *Table) RemoveVeth(ifindex int) {
	var held []func(Action)
	var revoked []netip.Addr
	t.mu.Lock()
	if v := t.veths[ifindex]; v != nil {
		for _, c := range v.clients {
			if held = append(held, c.takeHeld()...); c.verdict == Allowed {
				revoked = append(revoked, t.config.Datapath.PodOf(c.Key))
			}
			t.remove(c)
		}
		delete(t.veths, ifindex)
	}
	t.mu.Unlock()
	for _, pod := range revoked {
		t.config.Revoked(pod)
	}
	release(held, Bypass)
}

// Client is a source address on a veth that has queried one server address.
type Client struct {
	datapath.Key
	Pod     netip.Addr // see [datapath.Datapath.PodOf]
	Verdict Verdict
}

// Snapshot returns the clients in no particular order, and the number of their probes.
func (t *Table) Snapshot() (clients []Client, probes uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for c := range t.clients {
		clients = append(clients, Client{Key: c.Key, Pod: t.config.Datapath.PodOf(c.Key), Verdict: c.verdict})
	}
	return clients, t.probes
}

// conclude applies the result of probes to c and its held queries, unless ctx has ended.
func (t *Table) conclude(ctx context.Context, c *client, o observation) {
	t.mu.Lock()
	if ctx.Err() != nil || t.find(c.Key) != c {
		t.mu.Unlock()
		return
	}
	wasAllowed, key := c.verdict == Allowed, c.Key
	act := t.apply(c, o)
	revoked, held := wasAllowed && c.verdict.bypassed(), c.takeHeld()
	t.mu.Unlock()
	if revoked {
		t.config.Revoked(t.config.Datapath.PodOf(key))
	}
	release(held, act)
}

func release(held []func(Action), act Action) {
	for _, done := range held {
		done(act)
	}
}

// renew extends a lease that is in use. A client that is idle now waits one round trip on its next
// query instead.
func (t *Table) renew(c *client, expires time.Time, length time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	idle := min(time.Since(c.used), time.Since(t.config.Datapath.LastUsed(c.Key)))
	switch {
	case t.ctx.Err() != nil, !c.expires.Equal(expires), idle >= length/3, !t.config.CheckAccess:
	case t.outage(c):
		t.apply(c, observation{nodeProbes: lost})
	default:
		t.ensureRound(c)
	}
}

// The methods below require t.mu.

// clients iterates over all clients in random order.
func (t *Table) clients(yield func(*client) bool) {
	for _, v := range t.veths {
		for _, c := range v.clients {
			if !yield(c) {
				return
			}
		}
	}
}

func (t *Table) find(key datapath.Key) *client {
	if v := t.veths[key.Ifindex]; v != nil {
		return v.clients[key]
	}
	return nil
}

// findOrAdd returns nil if the veth has too many active clients.
func (t *Table) findOrAdd(origin datapath.Origin) *client {
	v := t.veths[origin.Ifindex]
	if v == nil {
		v = &veth{clients: map[datapath.Key]*client{}}
		t.veths[origin.Ifindex] = v
	}
	c := v.clients[origin.Key]
	if c == nil {
		if len(v.clients) >= maxClientsPerVeth && !t.evict(v) {
			return nil
		}
		c = &client{Origin: origin, veth: v, awaited: map[uint16]context.CancelFunc{}}
		v.clients[origin.Key] = c
	}
	c.ClientMAC, c.NodeMAC = origin.ClientMAC, origin.NodeMAC
	return c
}

// evict removes one idle client. It keeps denials. Otherwise a denied pod could cycle through source
// addresses to hide its verdict, and cause a full series of probes and node probes for each.
func (t *Table) evict(v *veth) bool {
	for _, c := range v.clients {
		// The idle time also limits how fast a pod can use up the datapath's TCP aliases.
		idle := min(time.Since(c.lastRound), time.Since(c.used))
		if !c.verdict.bypassed() && time.Now().After(c.expires) && idle >= reprobeInterval && len(c.held) == 0 {
			t.remove(c)
			return true
		}
	}
	return false
}

func (t *Table) remove(c *client) {
	c.endRound()
	c.endLease()
	_ = t.config.Datapath.DeleteLease(c.Key) // already gone if the veth is
	delete(c.veth.clients, c.Key)
}

func (t *Table) outage(c *client) bool { return t.config.Health.StateFor(c.Server) == health.Outage }

// decideQuery returns the action for one query of c, which may be nil. If that is hold, done will be
// called later.
func (t *Table) decideQuery(c *client, done func(Action)) Action {
	leased := c.useLease()
	switch {
	case leased:
		return Serve
	case c == nil, c.veth.held >= maxHeldPerVeth, t.ctx.Err() != nil:
		return Bypass
	case !t.config.CheckAccess:
		return t.apply(c, observation{probes: answered})
	case t.outage(c): // the health monitor probes for all clients
		return t.apply(c, observation{nodeProbes: lost})
	}
	act := t.apply(c, observation{})
	if act == hold {
		c.hold(done)
	}
	if act == hold || time.Since(c.lastRound) >= reprobeInterval {
		t.ensureRound(c)
	}
	return act
}

// observe completes o, the result of probes, with the state of the client and the table.
func (t *Table) observe(c *client, o observation) observation {
	leaseEnd := time.Now().Add(shortLease) // a lease must respect the limit on forwarding until it expires
	o.last = c.verdict
	o.sinceReply = leaseEnd.Sub(c.lastReply)
	o.podDenied = c.veth.bypassedSince(c.lastReply)
	o.outage = o.nodeProbes == lost && t.outage(c)
	if !t.noEndpoints {
		o.sinceNoEndpoints = leaseEnd.Sub(t.lastNoEndpoints)
	}
	o.bypassUnknown = t.settings.BypassUnknown
	o.strict = t.settings.Strict
	return o
}

// apply decides on the result of probes, and records the decision in c and in the datapath.
func (t *Table) apply(c *client, o observation) Action {
	verdict, act := decide(t.observe(c, o))
	switch {
	case verdict == Denied:
		c.endLease()
		// When the entry expires, the next query reaches the daemon and triggers a probe.
		_ = t.config.Datapath.SetBypass(c.Key, datapath.ReasonDenied, reprobeInterval) // on failure the daemon reinjects each query
	case verdict == Indirect:
		c.endLease()
		_ = t.config.Datapath.SetBypass(c.Key, datapath.ReasonUnverified, indirectInterval)
	case act == hold, act == Bypass:
	case act == ServeCached: // a lease would outlast the outage, and kernel hits cause prefetches
		c.used = time.Now()
	case o.probes == answered && time.Since(c.firstReply) >= renewAfter(shortLease):
		t.grant(c, t.settings.Lease)
	default:
		t.grant(c, min(shortLease, t.settings.Lease))
	}
	newlyBypassed := verdict.bypassed() && !c.verdict.bypassed()
	c.verdict = verdict
	if newlyBypassed {
		c.bypassedAt = time.Now()
		t.reprobeAllowed(c.veth)
	}
	return act
}

// reprobeAllowed finds out whether a new policy also applies to a pod's other clients. An idle one
// would otherwise get no answers in the next outage.
func (t *Table) reprobeAllowed(v *veth) {
	for _, c := range v.clients {
		if c.verdict == Allowed {
			t.ensureRound(c)
		}
	}
}

// bypassedSince reports whether v has a denied or indirect client that became so after the given time.
func (v *veth) bypassedSince(since time.Time) bool {
	for _, c := range v.clients {
		if c.verdict.bypassed() && c.bypassedAt.After(since) {
			return true
		}
	}
	return false
}

// renewAfter returns the age at which a lease is renewed: early enough for a round of probes.
func renewAfter(lease time.Duration) time.Duration { return lease - max(lease/10, time.Second) }

// grant extends the client's lease to d from now.
func (t *Table) grant(c *client, d time.Duration) {
	expires := time.Now().Add(d)
	if !expires.After(c.expires) {
		return
	}
	c.expires = expires
	_ = t.config.Datapath.SetLease(c.Key, d) // on failure the daemon answers each query
	c.stopRenewal()
	c.renewal = time.AfterFunc(renewAfter(d), func() { t.renew(c, expires, d) })
}

// useLease accepts a nil client.
func (c *client) useLease() (leased bool) {
	now := time.Now()
	if c == nil || !now.Before(c.expires) {
		return false
	}
	c.used = now
	return true
}

func (c *client) stopRenewal() {
	if c.renewal != nil {
		c.renewal.Stop()
	}
}

func (c *client) endLease() {
	c.stopRenewal()
	c.expires, c.firstReply = time.Time{}, time.Time{}
}

func (c *client) hold(done func(Action)) {
	c.held = append(c.held, done)
	c.veth.held++
}

func (c *client) takeHeld() (held []func(Action)) {
	c.veth.held -= len(c.held)
	held, c.held = c.held, nil
	return held
}

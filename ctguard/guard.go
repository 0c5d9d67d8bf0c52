package ctguard

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// Config configures a [Guard]. Only Table is required.
type Config struct {
	Table Table

	// Events reports new flows. If nil, a flow recreated by outdated kube-proxy rules
	// remains until the next sweep.
	Events Events

	// Host provides the node's settings. If nil, [DefaultTimeouts] apply.
	Host Host

	// Prober probes endpoints. If nil, flows to a terminating endpoint are deleted only
	// when idle, and an endpoint that no snapshot has listed counts as removed.
	Prober Prober

	// Zones are the conntrack zones to guard in addition to the default zone 0.
	Zones []uint16

	// Resync is the interval between periodic sweeps. The default is 30 s.
	Resync time.Duration

	// DryRun reports stale flows without deleting them.
	DryRun bool

	// OnPurge is called for each flow that was deleted, or would be in a dry run.
	// Callbacks are serialized. They must not block or call the Guard.
	OnPurge func(Purge)

	// OnState is called when the state changes.
	OnState func(State)

	// OnError is called for each error counted in [Stats].
	OnError func(Op, error)
}

// Decision is the policy's verdict on a flow.
type Decision struct {
	Flow     Flow
	Frontend Frontend
	Verdict  Verdict
	Reason   Reason
}

// Purge is a stale flow that was deleted.
type Purge struct {
	Decision

	// Event is set if a conntrack event, rather than a sweep, found the flow.
	Event bool

	// DryRun is set if the flow was only reported.
	DryRun bool
}

// Guard deletes stale conntrack entries. [Guard.Update] sets the desired state and
// [Guard.Run] reconciles the table with it. Its methods are safe for concurrent use.
type Guard struct {
	cfg    Config
	policy atomic.Pointer[Policy] // nil before the first snapshot
	wake   chan struct{}          // signals Run that pending has changed

	callbacks sync.Mutex // held while OnPurge, OnState or OnError runs

	mu        sync.Mutex // protects the fields up to reported
	local     localState
	pending   pending
	changedAt time.Time // time of the oldest change not yet swept, or zero
	cache     []Flow    // assured flows that were not stale in the last sweep
	stats     Stats
	reported  map[flowKey]uint64 // dry run: reported flows and the last sweep that saw each

	// Used only by Run and the single sweep in progress.
	tasks    sync.WaitGroup
	schedule schedule
	events   *eventStream // nil before the first subscription
}

// pending is the work queued for Run.
type pending struct {
	changed  bool // the policy changed: start a series of sweeps
	sweep    bool // sweep now
	followUp bool // an operation failed: sweep again soon
}

// flowKey identifies a flow.
type flowKey struct {
	orig, reply Tuple
	zone        uint16
}

func keyOf(f Flow) flowKey { return flowKey{f.Orig, f.Reply, f.Zone} }

// New returns a Guard, which is idle until [Guard.Run] is called. It fails if cfg.Table
// is nil.
func New(cfg Config) (*Guard, error) {
	if cfg.Table == nil {
		return nil, errors.New("ctguard: Config.Table is required")
	}
	cfg.Resync = cmp.Or(cfg.Resync, 30*time.Second)
	return &Guard{
		cfg:  cfg,
		wake: make(chan struct{}, 1),
		local: localState{
			endpoints:  make(map[netip.AddrPort]*endpointRecord),
			translated: make(map[netip.AddrPort]bool),
			zones:      cfg.Zones,
		},
		stats: Stats{
			Flows:   make(map[Verdict]int),
			Deleted: make(map[Reason]uint64),
			Errors:  make(map[Op]uint64),
		},
		reported: make(map[flowKey]uint64),
		schedule: schedule{resync: cfg.Resync},
	}, nil
}

// Update replaces the snapshot without blocking. The caller must not modify s
// afterwards. Updates that arrive during a sweep are coalesced, and an unchanged
// snapshot is ignored.
func (g *Guard) Update(s *Snapshot) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.local.update(s, time.Now()) {
		g.markChanged()
	}
}

// markChanged rebuilds the policy and triggers a reconciliation. The caller holds g.mu.
func (g *Guard) markChanged() {
	g.policy.Store(g.local.policy())
	if g.changedAt.IsZero() {
		g.changedAt = time.Now()
	}
	g.pending.changed = true
	g.wakeRun()
}

// wakeRun signals Run without blocking.
func (g *Guard) wakeRun() {
	select {
	case g.wake <- struct{}{}:
	default:
	}
}

// retryAfterError records an error and schedules a retry.
func (g *Guard) retryAfterError(op Op, err error) {
	g.recordError(op, err)
	g.mu.Lock()
	defer g.mu.Unlock()
	g.pending.followUp = true
	g.wakeRun()
}

// recordError counts an error and passes it to OnError.
func (g *Guard) recordError(op Op, err error) {
	g.mu.Lock()
	g.stats.Errors[op]++
	g.mu.Unlock()
	if g.cfg.OnError != nil {
		g.callbacks.Lock()
		defer g.callbacks.Unlock()
		g.cfg.OnError(op, err)
	}
}

// Stats returns a copy of the current counters and state.
func (g *Guard) Stats() Stats {
	g.mu.Lock()
	defer g.mu.Unlock()
	s := g.stats
	s.Flows, s.Deleted, s.Errors = maps.Clone(s.Flows), maps.Clone(s.Deleted), maps.Clone(s.Errors)
	for at, e := range g.local.endpoints {
		if e.unresponsive {
			s.Unresponsive = append(s.Unresponsive, at)
		}
		if e.answered {
			s.Answered = append(s.Answered, at)
		}
	}
	slices.SortFunc(s.Unresponsive, netip.AddrPort.Compare)
	return s
}

// Flows dumps the table and classifies every flow to a frontend, without deleting any.
// It returns nil before the first [Guard.Update]. It also works without [Guard.Run];
// nothing is probed then, and unlisted endpoints count as removed.
func (g *Guard) Flows(ctx context.Context) ([]Decision, error) {
	p := g.policy.Load()
	if p == nil {
		return nil, nil
	}
	var flows []Flow
	translated := make(map[netip.AddrPort]bool)
	for f, err := range g.cfg.Table.Flows(ctx) {
		if err != nil {
			return nil, err
		}
		if p.Decide(f).Verdict == Foreign {
			continue
		}
		flows = append(flows, f)
		if p.translates(f) {
			translated[f.Orig.Dst] = true
		}
	}
	seen := *p
	seen.facts.Translated = translated
	var decisions []Decision
	for _, f := range flows {
		if d := seen.Decide(f); d.Verdict != Foreign {
			decisions = append(decisions, d)
		}
	}
	slices.SortFunc(decisions, func(a, b Decision) int {
		return cmp.Or(a.Flow.Orig.Dst.Compare(b.Flow.Orig.Dst), a.Flow.Orig.Src.Compare(b.Flow.Orig.Src))
	})
	return decisions, nil
}

package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/ctguard"
	"github.com/dnsguard/dnsguard/ctguard/ctnetlink"
	"github.com/dnsguard/dnsguard/internal/config"
)

// guarded returns the Services that a configuration has guarded.
func guarded(cfg *config.Config) []config.ServiceName {
	if !cfg.Guard.Enabled {
		return nil
	}
	return cfg.Guard.Services
}

// openGuard makes the guard, if the configuration wants one.
func (a *agent) openGuard(cfg *config.Config) (err error) {
	if !cfg.Guard.Enabled {
		return nil
	}
	if a.kernel, err = ctnetlink.Open(0); err != nil {
		return fmt.Errorf("guard: %w; without the capability NET_ADMIN or conntrack, set guard.enabled to false", err)
	}
	prober, err := ctguard.NewUDPProber(cfg.ClusterDomain)
	if err != nil {
		return err
	}
	c := ctguard.Config{
		Table: a.kernel, Events: a.kernel, Host: a.kernel, Prober: prober,
		Resync: cfg.Guard.Resync, DryRun: cfg.Guard.DryRun,
		OnPurge: a.purges.add, OnError: a.purges.failed,
		OnState: func(s ctguard.State) { a.log.Info("guard", "state", s.String(), "message", s.Message()) },
	}
	if cfg.Intercept.Mode != config.InterceptNone {
		c.Zones = []uint16{cfg.Intercept.Zone, cfg.Intercept.Zone + 1} // the fallback's flows
	}
	a.guard, err = ctguard.New(c)
	return err
}

// Flow is a DNS flow of this node with the guard's verdict, as on the page /flows.
type Flow struct {
	Client   string `json:"client"`
	Frontend string `json:"frontend"`
	Endpoint string `json:"endpoint"`
	Service  string `json:"service"`
	Verdict  string `json:"verdict"`
	Reason   string `json:"reason"`
	Expires  int    `json:"expiresSeconds"`
	Assured  bool   `json:"assured"`
	Zone     uint16 `json:"zone"`
}

// flows lists the flows to the watched Services, and the pods whose queries take the
// ordinary path since none of them has been answered by it yet: of such a pod it is not
// known whether it may use DNS.
func (a *agent) flows(ctx context.Context) ([]Flow, error) {
	if a.guard == nil {
		return nil, errors.New("the guard is off: guard.enabled is false, or kubernetes.source is none; conntrack -L -p udp --dport 53 lists the flows")
	}
	found, err := a.guard.Flows(ctx)
	if err != nil {
		return nil, err
	}
	flows := make([]Flow, 0, len(found))
	for _, f := range found {
		flows = append(flows, Flow{
			Client: f.Flow.Orig.Src.String(), Frontend: f.Flow.Orig.Dst.String(), Endpoint: f.Flow.Reply.Src.String(),
			Service: f.Frontend.Service, Verdict: f.Verdict.String(), Reason: f.Reason.String(),
			Expires: int(f.Flow.Remaining.Seconds()), Assured: f.Flow.Assured, Zone: f.Flow.OriginalZone(),
		})
	}
	t := a.published.Load().tap
	if t == nil {
		return flows, nil
	}
	clients, err := t.Clients()
	for _, c := range clients {
		if !c.Proven {
			flows = append(flows, Flow{Client: c.Address.String(), Frontend: c.Server.String() + " on " + c.Link, Verdict: "unproven", Reason: "no-answer-yet"})
		}
	}
	return flows, err
}

// purgeLogDelay is how long the deletions of a change are gathered: those at the news, and
// those of the sweep a second later.
const purgeLogDelay = 2 * time.Second

// purgeLog is the guard's audit log: one line for the flows that a change has made stale,
// and one for each flow at the level debug.
type purgeLog struct {
	log    *slog.Logger
	errors sync.Map // those that were logged

	mu     sync.Mutex
	counts map[purgeKind]int // since the last lines
	last   []freedClient     // the last ones, oldest first
}

// freedClient is a client whose flow led to an endpoint that was gone, until it was deleted.
type freedClient struct {
	client   netip.Addr
	endpoint netip.AddrPort
	at       time.Time
}

// mostFreed is how many clients are remembered.
const mostFreed = 20

// freed returns the clients of the last flows that were deleted.
func (l *purgeLog) freed() []freedClient {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.last)
}

type purgeKind struct {
	service  string
	endpoint netip.AddrPort
	reason   ctguard.Reason
	dryRun   bool
}

// add takes a flow that was deleted, or in a dry run would have been.
func (l *purgeLog) add(p ctguard.Purge) {
	if l.log.Enabled(context.Background(), slog.LevelDebug) {
		age, _ := p.Flow.Age(time.Now())
		l.log.Debug("flow", "deleted", !p.DryRun,
			"client", p.Flow.Orig.Src.String(), "frontend", p.Flow.Orig.Dst.String(), "endpoint", p.Flow.Reply.Src.String(),
			"service", p.Frontend.Service, "reason", p.Reason.String(), "by_event", p.Event, "age", age.String())
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.counts) == 0 {
		l.counts = map[purgeKind]int{}
		time.AfterFunc(purgeLogDelay, l.flush)
	}
	l.counts[purgeKind{p.Frontend.Service, p.Flow.Reply.Src, p.Reason, p.DryRun}]++
	if !p.DryRun && p.Reason.Gone() {
		l.last = append(l.last[max(0, len(l.last)+1-mostFreed):], freedClient{p.Flow.Orig.Src.Addr(), p.Flow.Reply.Src, time.Now()})
	}
}

// failed logs an error of the guard, once for each cause: it comes again with each sweep, and names
// other flows.
func (l *purgeLog) failed(op ctguard.Op, err error) {
	cause := err.Error()
	if errno := unix.Errno(0); errors.As(err, &errno) {
		cause = errno.Error()
	}
	if _, known := l.errors.LoadOrStore(string(op)+cause, true); !known {
		first, _, _ := strings.Cut(err.Error(), "\n") // of many flows
		l.log.Warn("an operation of the guard failed", "operation", string(op), "error", first)
	}
}

// flush writes what was gathered.
func (l *purgeLog) flush() {
	l.mu.Lock()
	counts := l.counts
	l.counts = nil
	l.mu.Unlock()
	for k, n := range counts {
		attrs := []any{"count", n, "service", k.service, "endpoint", k.endpoint.String(), "reason", k.reason.String()}
		if k.dryRun {
			l.log.Info("flows would be deleted, were this no dry run", attrs...)
		} else {
			l.log.Info("flows deleted", attrs...)
		}
	}
}

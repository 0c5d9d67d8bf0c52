package purgelog

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/dnsguard/dnsguard/ctguard"
)

// While kube-proxy's rules are outdated, each query of a pod can create a stale flow, so the
// records of single flows are rate limited. New flows have their own limit, so that they cannot
// hide the clients that were pinned to the endpoint.
const (
	existingFlowBurst = 5000 // a rollout's deletions on a busy node; about 1 MB of log
	newFlowBurst      = 100
	flowsPerSecond    = 1
)

// flowLog logs single flows at debug level. It is safe for concurrent use.
type flowLog struct {
	log           *slog.Logger
	existingFlows *rate.Limiter
	newFlows      *rate.Limiter
	omitted       atomic.Int64 // since the last flush
}

func newFlowLog(log *slog.Logger) *flowLog {
	return &flowLog{
		log:           log,
		existingFlows: rate.NewLimiter(flowsPerSecond, existingFlowBurst),
		newFlows:      rate.NewLimiter(flowsPerSecond, newFlowBurst),
	}
}

// record logs a flow, or counts it if it exceeds the rate limit.
func (l *flowLog) record(p ctguard.Purge) {
	if !l.log.Enabled(context.Background(), slog.LevelDebug) {
		return
	}
	limiter := l.existingFlows
	if p.Event {
		limiter = l.newFlows
	}
	if !limiter.Allow() {
		l.omitted.Add(1)
		return
	}

	age, _ := p.Flow.Age(time.Now())
	l.log.Debug("flow",
		"deleted", !p.DryRun,
		"client", p.Flow.Orig.Src.String(),
		"frontend", p.Flow.Orig.Dst.String(),
		"endpoint", p.Flow.Reply.Src.String(),
		"service", p.Frontend.Service,
		"reason", p.Reason.String(),
		"by_event", p.Event,
		"age", age.String())
}

// flush logs how many flows the rate limits have omitted.
func (l *flowLog) flush() {
	omitted := l.omitted.Swap(0)
	if omitted > 0 {
		l.log.Debug("flows not logged", "count", omitted)
	}
}

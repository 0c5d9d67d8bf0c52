//go:build linux

package debuglog

import (
	"log/slog"
	"time"

	"github.com/dnsguard/dnsguard/internal/health"
	"github.com/dnsguard/dnsguard/internal/intercept"
	"github.com/dnsguard/dnsguard/internal/intercept/access"
)

// HealthChanged is the function for [health.Monitor.Observe].
func (l *Log) HealthChanged(c health.Change) {
	subject := "DNS Service"
	if c.Path.Addr.IsValid() {
		subject = c.Path.String()
	}
	attrs := []slog.Attr{
		slog.String("upstream", subject),
		slog.String("from", c.From.String()),
		slog.String("to", c.To.String()),
		slog.String("cause", string(c.Cause)),
	}

	if c.NodeProbes > 0 {
		attrs = append(attrs, slog.Int("node_probes", c.NodeProbes), slog.Int("node_answered", c.NodeAnswered))
	}
	switch c.Cause {
	case health.CauseCheck, health.CauseComparison:
		attrs = append(attrs, slog.Int("pods_answered", c.PodsAnswered))
	case health.CauseSyncCheck:
		attrs = append(attrs, slog.Int("servfails", c.ServFails))
	}
	if c.Err != nil {
		attrs = append(attrs, slog.Any("error", c.Err))
	}
	l.add(source{name: "health", limit: nodeLimit}, "health changed", attrs...)
}

// VerdictChanged implements [access.Observer].
func (l *Log) VerdictChanged(c access.Client, from access.Verdict, why access.Evidence) {
	attrs := []slog.Attr{
		slog.String("from", from.String()),
		slog.String("to", c.Verdict.String()),
		slog.String("cause", string(why.Cause)),
	}
	if why.PodProbes > 0 {
		attrs = append(attrs, slog.Int("pod_probes", why.PodProbes))
	}
	if why.Cause == access.CauseLoss {
		attrs = append(attrs,
			slog.Int("node_answered", why.NodeAnswered),
			slog.Int("node_answered_after", why.NodeAnsweredAfter),
		)
	}
	l.addForClient(c, "verdict changed", attrs...)
}

// DatapathFailed implements [access.Observer].
func (l *Log) DatapathFailed(c access.Client, op access.Operation, err error) {
	l.addForClient(c, "datapath operation failed", slog.String("operation", op.String()), slog.Any("error", err))
}

// addForClient attributes a record to the pod behind the client's veth, since its address may be
// spoofed.
func (l *Log) addForClient(c access.Client, msg string, attrs ...slog.Attr) {
	pod := l.podName(c.Pod)
	if pod == "" {
		pod = c.Pod.String()
	}
	identity := []slog.Attr{
		slog.String("pod", pod),
		slog.Int("ifindex", c.Ifindex),
		slog.Any("client", c.Client),
		slog.Any("server", c.Server),
	}
	l.add(source{name: "pod", ifindex: c.Ifindex, limit: podLimit}, msg, append(identity, attrs...)...)
}

// PauseChanged implements [intercept.Observer].
func (l *Log) PauseChanged(c intercept.PauseChange) {
	l.add(source{name: "pause", limit: nodeLimit}, "pause changed",
		slog.String("from", c.From),
		slog.String("to", c.To),
		duration("queued", c.Queued),
		duration("delay", c.Delay),
		duration("average_delay", c.AverageDelay),
		duration("remaining", c.Remaining),
		slog.Bool("invalidated", c.Invalidated),
		slog.Bool("outage", c.Outage),
	)
}

// ListenerStopFailed implements [intercept.Observer].
func (l *Log) ListenerStopFailed(err error) {
	l.add(source{name: "listener", limit: nodeLimit}, "stopping the listener failed", slog.Any("error", err))
}

// duration is readable in JSON too, where [slog.Duration] is a number of nanoseconds.
func duration(key string, d time.Duration) slog.Attr {
	return slog.String(key, d.Round(time.Millisecond).String())
}

package agent

import (
	"context"
	"fmt"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/internal/config"
	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/iptables"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

func (a *agent) newForwarder(s *settings) (*upstream.Forwarder, error) {
	u := s.upstreamConfig
	if s.config.Intercept.Mode != config.InterceptNone {
		u.Control = iptables.Exempt
	}
	u.OnHealth = func(h upstream.HealthChange) {
		a.wake()
		switch upstream.Unhealthy {
		case h.To:
			a.log.Warn("upstream is unhealthy", "server", h.Server, "transport", h.Transport.String())
		case h.From:
			a.log.Info("upstream has recovered", "server", h.Server, "transport", h.Transport.String())
		}
	}
	u.OnEndpointError = func(flow upstream.EndpointError) {
		select {
		case a.sickFlows <- flow:
		default: // a sick endpoint has many
		}
	}
	f, err := upstream.New(u)
	if err != nil {
		return nil, fmt.Errorf("upstreams: %w", err)
	}
	return f, nil
}

// serviceDown reports whether the cluster's DNS Service answers nothing to us. A new forwarder
// does not know before it has asked: what the last one has found holds until then.
func (a *agent) serviceDown() (down bool) {
	h := a.forwarder.ServiceHealth()
	return h == upstream.Unhealthy || h == upstream.HealthUnknown && a.down
}

const (
	// firstAnswerRetry is how soon the upstreams are asked again before the first of them
	// has answered.
	firstAnswerRetry = time.Second
	// domainRecheck is how often a cluster domain in doubt is asked for again.
	domainRecheck = 30 * time.Second
)

// probeResult is what came of a probe.
type probeResult struct {
	of     *upstream.Forwarder
	domain string // that was asked for; empty: the root
	answer upstream.Response
	err    error
}

// probeUpstreams asks what any upstream can answer: before one has answered, queries are better off
// elsewhere. The cluster's DNS answers for its own zone whatever has become of the world
// outside, and shows whether it has the cluster's domain.
func (a *agent) probeUpstreams(ctx context.Context) {
	if a.noUpstream != nil { // useSettings comes back to it
		return
	}
	r := probeResult{of: a.forwarder}
	q := upstream.Query{Name: []byte{0}, Type: dnswire.TypeNS, Class: dnswire.ClassIN}
	if asksService(a.config) {
		if zone, err := dnswire.ParseName(a.config.ClusterDomain); err == nil {
			q.Name, q.Type, r.domain = zone, dnswire.TypeSOA, a.config.ClusterDomain
		}
	}
	a.tasks.Go(func() {
		r.answer, r.err = r.of.Exchange(ctx, q)
		select {
		case a.probed <- r:
		case <-ctx.Done():
		}
	})
}

// takeProbe draws the conclusions. Any answer will do, an error too.
func (a *agent) takeProbe(r probeResult) {
	switch {
	case r.of != a.forwarder: // the next one is asked already
	case r.err != nil && a.unanswered == "":
		a.nextProbe.Reset(domainRecheck)
	case r.err != nil:
		a.unanswered = "none has answered yet: " + r.err.Error()
		a.nextProbe.Reset(firstAnswerRetry)
	default:
		a.unanswered = ""
		problem := domainProblem(r.domain, uint16(r.answer.Msg.Rcode))
		a.conditions.Warn("clusterDomain", problem)
		if problem != "" {
			a.nextProbe.Reset(domainRecheck)
		}
	}
}

// domainProblem tells that an answer to the question for the SOA of the cluster's domain
// denies that there is such a domain, or the server's duty for it. Other errors may be
// those of a server that is starting.
func domainProblem(domain string, rcode uint16) string {
	if domain == "" || rcode != dnswire.RcodeNXDomain && rcode != dnswire.RcodeRefused {
		return ""
	}
	return fmt.Sprintf("its DNS says %s to the SOA of %s: is that the cluster's domain? With a wrong one the next steps of searches are not asked ahead, and Services get the caps of public names",
		dns.RcodeToString[int(rcode)], domain)
}

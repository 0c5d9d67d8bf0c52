package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/internal/config"
	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/internal/probe"
	"github.com/dnsguard/dnsguard/internal/settings"
	"github.com/dnsguard/dnsguard/iptables"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

// upstreamDialer returns a dialer whose sockets are not redirected to our own listener.
func upstreamDialer(cfg *config.Config) *net.Dialer {
	if cfg.Intercept.Mode == config.InterceptNone {
		return new(net.Dialer)
	}
	return &net.Dialer{Control: iptables.Exempt}
}

func (a *agent) newForwarder(s *settings.Settings) (*upstream.Forwarder, error) {
	u := s.Upstream
	u.Control = upstreamDialer(s.Config).Control
	u.OnHealth = func(h upstream.HealthChange) {
		a.wakeup.fire()
		switch upstream.Unhealthy {
		case h.To:
			a.log.Warn("upstream is unhealthy", "server", h.Server, "transport", h.Transport.String())
		case h.From:
			a.log.Info("upstream has recovered", "server", h.Server, "transport", h.Transport.String())
		}
	}
	f, err := upstream.New(u)
	if err != nil {
		return nil, fmt.Errorf("upstreams: %w", err)
	}
	return f, nil
}

// serviceDown reports whether the DNS Service is unusable. After a reload, the previous verdict holds
// until the new forwarder has one.
func (a *agent) serviceDown() (down bool) {
	h := a.forwarder.ServiceHealth()
	return h == upstream.Unhealthy || h == upstream.HealthUnknown && a.serviceWasDown
}

// Intervals of the upstream check.
const (
	startupCheckInterval = time.Second      // until the first response
	problemCheckInterval = 30 * time.Second // after a failure or warning
	routineCheckInterval = 5 * time.Minute  // the Corefile may change
)

// stubProbeTimeout covers one attempt of CoreDNS's forward plugin.
const stubProbeTimeout = 2 * time.Second

// upstreamCheck gates readiness on the first upstream response, and compares the
// configured zones with those that CoreDNS serves. Outages are detected by the
// forwarder's own health checks.
type upstreamCheck struct {
	timer    *time.Timer
	results  chan checkResult
	notReady string // empty after the first response
}

type checkResult struct {
	forwarder *upstream.Forwarder
	err       error
	key       string // the configuration key that was checked
	warning   string // empty if it is correct
}

func newUpstreamCheck() upstreamCheck {
	return upstreamCheck{timer: time.NewTimer(0), results: make(chan checkResult), notReady: "no response yet"}
}

// startUpstreamCheck runs the check in the background.
func (a *agent) startUpstreamCheck(ctx context.Context) {
	if a.settings.NoUpstream != nil {
		return // the timer is reset once the Service's address is known
	}
	a.upstreamCheck.timer.Reset(routineCheckInterval)
	s, f := a.settings, a.forwarder
	report := func(r checkResult) {
		select {
		case a.upstreamCheck.results <- r:
		case <-ctx.Done():
		}
	}
	a.tasks.Go(func() {
		zone := "."
		if settings.UsesService(s.Config) {
			zone = s.Config.ClusterDomain
			f.CheckService()
		}
		resp, err := f.Exchange(ctx, soaQuery(zone))
		if err == nil && zone != "." && resp.Rcode == dns.RcodeRefused {
			err = errors.New(domainProblem(zone, dns.RcodeRefused)) // an acl may admit only pods
		}
		if err != nil {
			report(checkResult{forwarder: f, err: err})
			return
		}
		// Two reports, so that a slow stub server does not delay readiness.
		report(checkResult{forwarder: f, key: "clusterDomain", warning: domainProblem(zone, resp.Rcode)})
		warning, err := stubZoneProblem(ctx, s, f)
		report(checkResult{forwarder: f, key: "upstreams", warning: warning, err: err})
	})
}

func (a *agent) handleCheckResult(r checkResult) {
	c := &a.upstreamCheck
	switch {
	case r.forwarder != a.forwarder: // superseded by a reload
	case r.err != nil && c.notReady != "":
		c.notReady = "no response yet: " + r.err.Error()
		c.timer.Reset(startupCheckInterval)
	case r.err != nil:
		c.timer.Reset(problemCheckInterval)
	default:
		c.notReady = ""
		a.conditions.Warn(r.key, r.warning)
		if r.warning != "" {
			c.timer.Reset(problemCheckInterval)
		}
	}
}

func soaQuery(zone string) upstream.Query {
	name, _ := dnswire.ParseName(zone) // validated with the configuration
	return upstream.Query{Name: name, Type: dns.TypeSOA, Class: dns.ClassINET}
}

// zoneUnknown reports whether the rcode of an SOA query means that the zone is not served. SERVFAIL
// does not: CoreDNS returns it while it starts.
func zoneUnknown(rcode int) bool { return rcode == dns.RcodeNameError || rcode == dns.RcodeRefused }

func domainProblem(domain string, rcode int) string {
	if domain == "." || !zoneUnknown(rcode) {
		return ""
	}
	return fmt.Sprintf("the DNS Service returns %s for the SOA of %s: set clusterDomain to the zone of CoreDNS's kubernetes plugin, and let nodes query it",
		dns.RcodeToString[rcode], domain)
}

// stubZoneProblem names the zones that their configured servers know and the DNS Service does not.
// It returns an error if it found none but could not check them all.
func stubZoneProblem(ctx context.Context, s *settings.Settings, f *upstream.Forwarder) (string, error) {
	var missing []string
	var lastErr error
	for _, r := range s.Upstream.Routes {
		for _, zone := range r.Zones {
			q := soaQuery(zone)
			if zone == "." || len(s.Service) == 0 || f.ViaService(q.Name) {
				continue
			}
			prober := probe.Prober{Zone: q.Name, Dial: upstreamDialer(s.Config).DialContext}
			probing, cancel := context.WithTimeout(ctx, stubProbeTimeout)
			rcode, err := prober.Probe(probing, "udp", netip.AddrPortFrom(s.Service[0], 53))
			cancel()
			if err == nil && zoneUnknown(int(rcode)) {
				var resp upstream.Response
				if resp, err = f.Exchange(ctx, q); err == nil && resp.Rcode == dns.RcodeSuccess {
					missing = append(missing, zone)
				}
			}
			lastErr = cmp.Or(err, lastErr)
		}
	}
	if len(missing) == 0 {
		return "", lastErr
	}
	return "CoreDNS does not know " + strings.Join(missing, ", ") +
		": lookups there fail whenever dnsguard is down or bypassed; add a server block with forward to the Corefile", nil
}

package health

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/internal/util/ctxtime"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

// The zones are compared repeatedly because the Corefile may change, and sooner after a problem.
const (
	zoneInterval = 5 * time.Minute
	zoneRetry    = 30 * time.Second
)

// UnknownZone is the cluster domain, or a zone that a route's own servers know, for whose SOA
// record the DNS Service returns NXDOMAIN or REFUSED. SERVFAIL does not count: CoreDNS returns it
// while it starts.
type UnknownZone struct {
	Zone  string
	Rcode uint16
}

// watchZones keeps m.zones up to date until ctx is done.
func (m *Monitor) watchZones(ctx context.Context, c upstream.Config) {
	for ctx.Err() == nil {
		changed := m.Changed()
		if m.State() != Healthy {
			select {
			case <-changed:
			case <-ctx.Done():
			}
			continue
		}

		unknown, complete := m.unknownZones(ctx, c)
		if complete || len(unknown) > 0 { // lost queries must not clear a warning
			m.setZones(ctx, unknown)
		}
		if complete && len(unknown) == 0 {
			ctxtime.Sleep(ctx, zoneInterval)
		} else {
			ctxtime.Sleep(ctx, zoneRetry)
		}
	}
}

// setZones does nothing if ctx is done, since the result is then for an outdated configuration.
func (m *Monitor) setZones(ctx context.Context, unknown []UnknownZone) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if ctx.Err() == nil && !slices.Equal(m.zones, unknown) {
		m.zones = unknown
		m.notify()
	}
}

// expectedZone is a zone that the DNS Service must know, or lookups fail while dnsguard is
// bypassed.
type expectedZone struct {
	name    string
	servers []netip.AddrPort // of its route; nil for the cluster domain
}

// expectedZones returns the cluster domain, and the zones that are routed to other servers.
func expectedZones(c upstream.Config) []expectedZone {
	isService := func(a netip.AddrPort) bool { return slices.Contains(c.Service.Addrs, a) }
	zones := []expectedZone{{name: c.Service.Zone}}
	for _, r := range c.Routes {
		if slices.ContainsFunc(r.Servers, isService) {
			continue
		}
		for _, name := range r.Zones {
			if name != "." && name != c.Service.Zone {
				zones = append(zones, expectedZone{name: name, servers: r.Servers})
			}
		}
	}
	return zones
}

// unknownZones queries the expected zones. complete is false if a server did not respond.
func (m *Monitor) unknownZones(ctx context.Context, c upstream.Config) (unknown []UnknownZone, complete bool) {
	complete = true
	for _, zone := range expectedZones(c) {
		rcode, responded := m.querySOA(ctx, zone.name, c.Service.Addrs)
		complete = complete && responded
		if rcode != dnswire.RcodeNXDomain && rcode != dnswire.RcodeRefused {
			continue
		}

		if zone.servers != nil {
			ownRcode, responded := m.querySOA(ctx, zone.name, zone.servers)
			complete = complete && responded
			if ownRcode != dnswire.RcodeNoError { // the Service may only be passing on their response
				continue
			}
		}
		unknown = append(unknown, UnknownZone{Zone: zone.name, Rcode: rcode})
	}
	return unknown, complete
}

// querySOA asks one of the servers for the SOA record of zone. Without a response, the rcode is
// SERVFAIL.
func (m *Monitor) querySOA(ctx context.Context, zone string, servers []netip.AddrPort) (rcode uint16, responded bool) {
	p := m.usablePath(servers)
	name, err := dnswire.ParseName(zone)
	if p == nil || err != nil {
		return dnswire.RcodeServFail, false
	}

	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	rcode, err = m.prober(ctx, p.Path, name, dnswire.TypeSOA)
	if err != nil {
		return dnswire.RcodeServFail, false
	}
	return rcode, true
}

// usablePath returns the first path to any of the servers that is not down, or nil.
func (m *Monitor) usablePath(servers []netip.AddrPort) *path {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, p := range m.paths {
		if !p.state.Down() && slices.Contains(servers, p.Addr) {
			return p
		}
	}
	return nil
}

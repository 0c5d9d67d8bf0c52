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
const zoneInterval, zoneRetry = 5 * time.Minute, 30 * time.Second

// UnknownZone is the cluster domain, or a zone that a route's own servers know, for whose SOA record
// the DNS Service returns NXDOMAIN or REFUSED. SERVFAIL does not count: CoreDNS returns it while it
// starts.
type UnknownZone struct {
	Zone  string
	Rcode uint16
}

// compareZones keeps m.zones up to date until ctx is done.
func (m *Monitor) compareZones(ctx context.Context, c upstream.Config) {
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
		m.mu.Lock()
		if ctx.Err() == nil && (complete || len(unknown) > 0) && !slices.Equal(m.zones, unknown) {
			m.zones = unknown
			m.notify()
		}
		m.mu.Unlock()
		if complete && len(unknown) == 0 {
			ctxtime.Sleep(ctx, zoneInterval)
		} else {
			ctxtime.Sleep(ctx, zoneRetry)
		}
	}
}

// unknownZones reports complete as false if a server did not respond.
func (m *Monitor) unknownZones(ctx context.Context, c upstream.Config) (unknown []UnknownZone, complete bool) {
	complete = true
	soa := func(zone string, servers []netip.AddrPort) uint16 {
		rcode, ok := m.query(ctx, zone, servers)
		complete = complete && ok
		return rcode
	}
	compare := func(zone string, own []netip.AddrPort) {
		rcode := soa(zone, c.Service.Addrs)
		if (rcode == dnswire.RcodeNXDomain || rcode == dnswire.RcodeRefused) && (own == nil || soa(zone, own) == dnswire.RcodeNoError) {
			unknown = append(unknown, UnknownZone{zone, rcode})
		}
	}
	compare(c.Service.Zone, nil)
	for _, r := range c.Routes {
		viaService := slices.ContainsFunc(r.Servers, func(a netip.AddrPort) bool { return slices.Contains(c.Service.Addrs, a) })
		for _, zone := range r.Zones {
			if !viaService && zone != "." && zone != c.Service.Zone {
				compare(zone, r.Servers)
			}
		}
	}
	return unknown, complete
}

// query asks the first of the servers that is not down for the SOA record of zone. Without a
// response, the rcode is SERVFAIL.
func (m *Monitor) query(ctx context.Context, zone string, servers []netip.AddrPort) (rcode uint16, ok bool) {
	m.mu.Lock()
	paths := slices.DeleteFunc(slices.Clone(m.paths), func(p *path) bool { return p.state.Down() || !slices.Contains(servers, p.Addr) })
	m.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	if name, err := dnswire.ParseName(zone); err == nil && len(paths) > 0 {
		if rcode, err := m.prober(ctx, paths[0].Path, name, dnswire.TypeSOA); err == nil {
			return rcode, true
		}
	}
	return dnswire.RcodeServFail, false
}

//go:build linux

package testbed

import (
	"fmt"
	"net/netip"
	"slices"
	"sync"

	"github.com/google/nftables"
)

// Proxy is a fake kube-proxy in nftables mode. It DNATs each new UDP or TCP flow, from
// pods or the host, to a random endpoint, and rejects traffic to a Service without
// endpoints. It is safe for concurrent use.
//
// It never deletes conntrack entries. It also does not masquerade the host's flows: the
// kernel flushes masqueraded entries when their interface is removed, which would hide
// the stale entries that a pod on another node leaves behind.
type Proxy struct {
	ns *Namespace

	mu       sync.Mutex
	services []*Service
	held     bool
	// replacement, if set, programs each frontend instead of the rules.
	replacement func(frontend netip.AddrPort, endpoints []netip.AddrPort) error
}

// Service is one Service of a Proxy.
type Service struct {
	proxy     *Proxy
	name      string
	frontends []netip.AddrPort
	endpoints []netip.AddrPort // guarded by proxy.mu
}

// NewProxy returns a Proxy for the namespace, without Services and rules.
func NewProxy(ns *Namespace) *Proxy { return &Proxy{ns: ns} }

// AddService adds a Service without endpoints; name goes into chain names.
func (p *Proxy) AddService(name string, frontends ...netip.AddrPort) (*Service, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	s := &Service{proxy: p, name: name, frontends: frontends}
	p.services = append(p.services, s)
	return s, p.sync()
}

// SetEndpoints replaces the Service's endpoints; those of a family serve the
// frontends of that family. It takes effect at once, or at Release.
func (s *Service) SetEndpoints(endpoints ...netip.AddrPort) error {
	s.proxy.mu.Lock()
	defer s.proxy.mu.Unlock()
	s.endpoints = append([]netip.AddrPort(nil), endpoints...)
	return s.proxy.sync()
}

// OnlyIPv4 removes the Service's IPv6 frontend. The next call of SetEndpoints applies that.
func (s *Service) OnlyIPv4() {
	s.proxy.mu.Lock()
	defer s.proxy.mu.Unlock()
	s.frontends = slices.DeleteFunc(slices.Clone(s.frontends), func(f netip.AddrPort) bool { return f.Addr().Is6() })
}

// Endpoints returns the Service's endpoints.
func (s *Service) Endpoints() []netip.AddrPort {
	s.proxy.mu.Lock()
	defer s.proxy.mu.Unlock()
	return slices.Clone(s.endpoints)
}

// Addr returns the frontend of the wanted family.
func (s *Service) Addr(is4 bool) netip.AddrPort {
	for _, f := range s.frontends {
		if f.Addr().Is4() == is4 {
			return f
		}
	}
	return netip.AddrPort{}
}

// Hold defers all rule changes until Release, to simulate a slow or dead kube-proxy.
func (p *Proxy) Hold() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.held = true
}

// Release applies the changes deferred by Hold.
func (p *Proxy) Release() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.held = false
	return p.sync()
}

// replaceWith hands all Services to another implementation and removes their rules. The empty
// chains stay, so that conntrack still translates existing flows.
func (p *Proxy) replaceWith(program func(frontend netip.AddrPort, endpoints []netip.AddrPort) error) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.replacement = program
	if err := p.sync(); err != nil {
		return err
	}
	return p.writeRules(nil)
}

// sync programs the wanted state, unless held.
func (p *Proxy) sync() error {
	if p.held {
		return nil
	}
	if p.replacement == nil {
		return p.writeRules(p.services)
	}
	for _, s := range p.services {
		for _, frontend := range s.frontends {
			if err := p.replacement(frontend, ofFamily(s.endpoints, frontend.Addr().Is4())); err != nil {
				return err
			}
		}
	}
	return nil
}

// writeRules replaces the rules with those of the given Services.
func (p *Proxy) writeRules(services []*Service) error {
	families := []nftables.TableFamily{nftables.TableFamilyIPv4}
	if hasIPv6() {
		families = append(families, nftables.TableFamilyIPv6)
	}
	return p.ns.Do(func() error {
		for _, family := range families {
			conn, err := nftables.New()
			if err != nil {
				return fmt.Errorf("connect to nftables: %w", err)
			}
			if err := writeTable(conn, family, services); err != nil {
				return err
			}
			if err := conn.Flush(); err != nil {
				return fmt.Errorf("program table %s: %w", proxyTable, err)
			}
		}
		return nil
	})
}

//go:build linux

package settings

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/dnsguard/dnsguard/internal/config"
	"github.com/dnsguard/dnsguard/internal/kube"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

// setUpstreams sets Upstream, ServiceOnly and NotDirect. lastGood is the Corefile that the cached
// answers follow.
func (s *Settings) setUpstreams(lastGood coreDNS) error {
	cfg := s.Config
	s.Upstream = upstream.Config{
		Service: upstream.Service{
			Zone:      cfg.ClusterDomain,
			SyncCheck: syncCheckName(cfg, lastGood),
			CoreDNS:   lastGood.state != corefileMissing,
			FailOpen:  cfg.Intercept.Mode != config.InterceptNone,
		},
		Ordered: !hasCluster(cfg), // there is no CoreDNS to agree with
		Timeout: cfg.Timeouts.Total,
	}
	for _, addr := range s.Service {
		s.Upstream.Service.Addrs = append(s.Upstream.Service.Addrs, netip.AddrPortFrom(addr, dnsPort))
	}

	for _, entry := range cfg.Upstreams {
		if err := s.addRoutes(entry); err != nil {
			return err
		}
	}
	return nil
}

// addRoutes adds the routes for an entry of upstreams. The root zone gets one of its own. Routes to
// the DNS Service have no servers until its addresses are known.
func (s *Settings) addRoutes(entry config.Upstream) error {
	servers, err := s.serverAddrs(entry)
	if err != nil {
		return err
	}
	route := upstream.Route{Servers: servers}
	switch entry.Protocol {
	case config.ProtocolUDP:
		route.Protocol = upstream.UDPOnly
	case config.ProtocolTCP:
		route.Protocol = upstream.TCPOnly
	}

	isRoot := func(zone string) bool { return zone == "." }
	stubZones := slices.DeleteFunc(slices.Clone(entry.Zones), isRoot)
	direct := !entry.Servers[0].Service && !slices.ContainsFunc(servers, s.isService)
	hasService := hasCluster(s.Config) || len(s.Service) > 0
	if direct && len(servers) == 0 && (len(stubZones) > 0 || !hasService) {
		return noNameservers(entry)
	}

	if slices.ContainsFunc(entry.Zones, isRoot) {
		root := route
		root.Zones = []string{"."}
		if direct {
			root = s.directRoot(root, entry)
		}
		s.Upstream.Routes = append(s.Upstream.Routes, root)
	}
	if len(stubZones) > 0 {
		route.Zones = stubZones
		s.Upstream.Routes = append(s.Upstream.Routes, route)
	}
	return nil
}

// directRoot returns the route for a root zone that entry sends past CoreDNS. The route uses the
// DNS Service if direct answers could differ from CoreDNS's.
func (s *Settings) directRoot(root upstream.Route, entry config.Upstream) upstream.Route {
	switch {
	case len(root.Servers) == 0:
		s.NotDirect = noNameservers(entry)
	case hasCluster(s.Config):
		s.NotDirect = s.checkDirect(root.Servers)
	default:
		return root
	}
	if s.NotDirect != nil {
		return upstream.Route{Zones: root.Zones, Servers: s.Upstream.Service.Addrs}
	}
	s.ServiceOnly = s.Host.coreDNS.serviceOnly
	root.Optional = true
	return root
}

// checkDirect returns why CoreDNS may answer any external name differently from servers, with the
// remedy. It returns nil if the two agree on all names that are not service-only.
func (s *Settings) checkDirect(servers []netip.AddrPort) error {
	c := s.Host.coreDNS
	switch {
	case c.state == corefileMissing && s.Cluster.SkipsSafetyChecks():
		return nil
	case c.state == corefileMissing:
		return fmt.Errorf("%s/Corefile is not mounted; mount CoreDNS's ConfigMap (the chart value corefile), "+
			`or confirm that kube-dns has no rules for external names by annotating the Service %v with %s: "true"`,
			corefileDir, s.Config.Kubernetes.DNSService, kube.SkipSafetyChecksAnnotation)
	case !c.parsed():
		return errors.New(c.uncacheable + "; fix the Corefile, and mount the files that it imports")
	case c.serviceOnly.All != "":
		return errors.New(c.serviceOnly.All + "; remove that line or limit it to its zones, " +
			"and mount any file that it reads; if it turns AAAA off, replace it with dnsguard's aaaa: nodata")
	}

	theirs := s.Host.coreDNSServers()
	for _, server := range servers {
		if slices.Contains(theirs, server) {
			continue
		}
		targets := strings.Join(c.targets, " ")
		if c.sequential {
			return fmt.Errorf("CoreDNS forwards to %s with policy sequential, and %v is not its first server; "+
				"list only that one, or remove the policy", targets, server)
		}
		return fmt.Errorf("CoreDNS forwards to %s, which does not include %v; list the same servers in both",
			targets, server)
	}
	return nil
}

// coreDNSServers returns the plain DNS servers to which CoreDNS may send an external name first.
// Its pods are assumed to have the same resolv.conf as ours.
func (h *Host) coreDNSServers() (servers []netip.AddrPort) {
	for _, target := range h.coreDNS.targets {
		target = strings.TrimPrefix(target, "dns://")
		if target == nodeResolvConf {
			servers = append(servers, h.nodeServers...)
		} else if addr, err := netip.ParseAddr(target); err == nil {
			servers = append(servers, netip.AddrPortFrom(addr, dnsPort))
		} else {
			server, _ := netip.ParseAddrPort(target) // the zero value for TLS or another file
			servers = append(servers, server)
		}
	}
	if h.coreDNS.sequential {
		return servers[:min(1, len(servers))]
	}
	return servers
}

// serverAddrs returns the addresses that an entry's servers stand for: either the DNS Service's, or
// others.
func (s *Settings) serverAddrs(entry config.Upstream) (addrs []netip.AddrPort, err error) {
	for _, server := range entry.Servers {
		switch {
		case server.Service:
			addrs = append(addrs, s.Upstream.Service.Addrs...)
		case server.File != "":
			addrs = append(addrs, slices.DeleteFunc(slices.Clone(s.Host.nameservers[server.File]), s.isService)...)
		case s.Host.isSelf(s.Config.Listen, server.Addr):
			return nil, fmt.Errorf("%v is one of dnsguard's listen addresses: forwarding to it would loop", server.Addr)
		default:
			addrs = append(addrs, server.Addr)
		}
	}

	isOther := func(a netip.AddrPort) bool { return !s.isService(a) }
	if i := slices.IndexFunc(addrs, s.isService); i >= 0 && slices.ContainsFunc(addrs, isOther) {
		return nil, fmt.Errorf("%v is the DNS Service's address, which cannot be combined with other servers: "+
			"list only service, or only the others", addrs[i])
	}
	return addrs, nil
}

func (s *Settings) isService(addr netip.AddrPort) bool {
	return slices.Contains(s.Upstream.Service.Addrs, addr)
}

// noNameservers returns the error for an entry whose servers are all files without a usable
// nameserver.
func noNameservers(entry config.Upstream) error {
	return fmt.Errorf("no nameservers in %s other than dnsguard itself and the DNS Service; "+
		"list the resolver's address", entry.Servers[0].File)
}

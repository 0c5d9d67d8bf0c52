//go:build linux

package robustness

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/robustness/check"
	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// direct and direct6 are no faults. With either in a schedule, dnsguard forwards external names
// past CoreDNS, as after a migration. The nodes then have two resolvers, with IPv4 or IPv6
// addresses, and CoreDNS has rules for names that those would answer differently.
var (
	direct  = &fault{name: "direct", target: configuration}
	direct6 = &fault{name: "direct6", target: configuration}
)

// directFaults lists the faults that need direct forwarding.
var directFaults = append([]*fault{corefileEdit, nodeOverLimit}, oneResolverFaults...)

var oneResolverFaults = []*fault{
	oneResolverFault("resolver-dead-one", testbed.Faults{BlockUDP: true, BlockTCP: true}),
	// These two still answer dnsguard's probes.
	oneResolverFault("resolver-hung-one", testbed.Faults{Zone: "example.com.", Unresponsive: true}),
	oneResolverFault("resolver-servfail-one", testbed.Faults{Zone: "example.com.", Rcode: dns.RcodeServerFailure}),
}

// corefileEdit adds a name of each client to CoreDNS's hosts plugin, and then removes it.
var corefileEdit = dnsFault("corefile-edit", editCorefile(true), editCorefile(false))

// nodeOverLimit lets only a few of the node's own packets reach its resolvers, as AWS does with an
// interface that has used up its allowance. CoreDNS runs on other nodes. Enough health checks pass
// that the resolvers often count as up.
var nodeOverLimit = &fault{
	name:        "node-over-limit",
	target:      network,
	usualLength: usual,
	states:      states{check.OverLimit},
	start: func(n *node) error {
		family, source := "ip", n.Node.IP4
		if n.overIPv6 {
			family, source = "ip6", n.Node.IP6
		}
		return n.nftIn(n.Gateway, fmt.Sprintf(`table inet fault { chain forward {
			type filter hook forward priority 0
			%[1]s saddr %[2]v %[1]s daddr { %[3]v, %[4]v } limit rate over 20/second burst 10 packets drop
		}; }`, family, source, n.resolvers[0].addr, n.resolvers[1].addr))
	},
	end: endNetworkFault,
}

func oneResolverFault(name string, f testbed.Faults) *fault {
	set := func(f testbed.Faults) action { return func(n *node) error { return n.resolvers[0].SetFaults(f) } }
	return &fault{
		name:        name,
		target:      upstream,
		usualLength: usual,
		states:      states{check.ResolverDown},
		start:       set(f),
		end:         set(healthyResolver),
	}
}

// editCorefile reloads CoreDNS, and then mounts the file for dnsguard.
func editCorefile(edited bool) action {
	return func(n *node) error {
		defer n.open(check.Transition, "")()
		defer n.open(check.Reloading, "")()
		n.declare(func() { n.edited = edited })
		corefile := n.corefile()
		reload := func(d *testbed.DNSPod) error { return d.CoreDNS.Reload(n.t.Context(), corefile) }
		return sequence(onReplicas(replicas, reload), onDaemon(mountCorefile))(n)
	}
}

// validateForDirect rejects the faults that do not fit whether the schedule forwards directly.
func (s schedule) validateForDirect() error {
	if s.has(corefileEdit) && s.has(faultNamed("corefile-broken")) {
		return errors.New("corefile-broken can hide corefile-edit from dnsguard, but not from CoreDNS")
	}
	if i := slices.IndexFunc(directFaults, s.has); i >= 0 && !s.direct() {
		return fmt.Errorf("%s needs the event 0+0:%s or 0+0:%s", directFaults[i].name, direct.name, direct6.name)
	}
	return nil
}

func (s schedule) direct() bool { return s.has(direct) || s.has(direct6) }

// stubZone is a part of example.com that CoreDNS forwards to a server of its own.
const stubZone = "corp.example.com."

// corefile returns CoreDNS's current Corefile.
func (n *node) corefile() string {
	if !n.direct {
		return testbed.KubeadmCorefile
	}
	n.namesMu.Lock()
	defer n.namesMu.Unlock()
	hosts := "hosts {\n"
	for _, c := range clients {
		for _, name := range c.corefileNames(n.edited) {
			hosts += name.hosts
		}
	}
	hosts += fmt.Sprintf("ttl %d\nfallthrough\n}", externalTTL/time.Second)
	stub := fmt.Sprintf("%s {\ncache 30\nforward . %v\n}\n", stubZone, n.stub.addr)
	return stub + strings.Replace(testbed.KubeadmCorefile, "errors", "errors\n"+hosts, 1)
}

// nameservers returns the addresses in the node's resolv.conf.
func (n *node) nameservers() (addrs []netip.Addr) {
	for _, r := range n.resolvers {
		addrs = append(addrs, r.addr)
	}
	return addrs
}

// directNames adapts a round's names to direct forwarding. corefileNames replace two names that
// always go to kube-dns, because more lookups would overload a host with two cores.
func (c *client) directNames(names []name, edited bool) []name {
	names = slices.DeleteFunc(names, func(n name) bool {
		return n.Kind == "shared" || n.Kind == "headless"
	})
	for i, n := range names {
		names[i].Direct = dns.IsSubDomain("example.com.", n.FQDN)
	}
	return append(names, c.corefileNames(edited)...)
}

// corefileNames returns the names for which CoreDNS has a rule, or gets one by corefileEdit. Their
// records are what the node's resolvers would answer instead.
func (c *client) corefileNames(edited bool) []name {
	addr := func(kind int) string { return fmt.Sprintf("%d.%d.0.1", kind, slices.Index(clients, c)) }
	public := addr(40)
	inHosts := func(n name, answer string) name {
		n.answer = answer
		n.hosts = fmt.Sprintln(answer, n.FQDN)
		return n
	}

	stub := c.externalName("stub", "www", dns.TypeA, addr(41))
	stub.FQDN = c.Kind + "." + stubZone
	stub.Stub = true
	stub.stubRecords = fmt.Sprintln(stub.FQDN, "A", stub.answer)
	stub.records = fmt.Sprintln(stub.FQDN, "A", public)

	hosts := inHosts(c.externalName("hosts", "hosts", dns.TypeA, public), addr(42))
	hosts.External = false

	// The record outlives the bound on freshness, so an edit has to invalidate it.
	changing := c.externalName("edited", "edited", dns.TypeA, public)
	changing.records = fmt.Sprintln(changing.FQDN, "30 A", public)
	if edited {
		changing = inHosts(changing, addr(43))
	}
	return []name{stub, hosts, changing}
}

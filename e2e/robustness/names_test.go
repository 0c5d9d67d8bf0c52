//go:build linux

package robustness

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/robustness/check"
	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// externalTTL is short, so that external names expire during a fault.
const externalTTL = 5 * time.Second

// name is a name with its true answer, and the data that gives it that answer.
type name struct {
	check.Name
	qtype       uint16 // for a client that does not use libc
	answer      string
	manifest    []byte // for the API server
	records     string // for the resolvers' zone example.com
	stubRecords string // for the server of stubZone
	hosts       string // for CoreDNS's hosts plugin
}

// short returns the name as an application would pass it to getaddrinfo.
func (n name) short() string {
	return strings.TrimSuffix(strings.TrimSuffix(n.FQDN, ".svc.cluster.local."), ".")
}

// serviceName returns the name of a Service that is called like its kind.
func serviceName(kind, namespace, answer string, spec testbed.ServiceSpec) name {
	fqdn := kind + "." + namespace + ".svc.cluster.local."
	return name{
		Name:     check.Name{Kind: kind, FQDN: fqdn, ClusterIP: spec.ClusterIPs != nil},
		qtype:    dns.TypeA,
		answer:   answer,
		manifest: spec.Manifest(namespace, kind),
	}
}

// clusterIPName returns the name of a Service with the given ClusterIP.
func clusterIPName(kind, namespace, ip string) name {
	return serviceName(kind, namespace, ip, testbed.ServiceSpec{ClusterIPs: []string{ip}})
}

// podName returns a name for which CoreDNS's "pods insecure" returns ip, without any API object.
func podName(kind, ip string) name {
	fqdn := strings.ReplaceAll(ip, ".", "-") + ".default.pod.cluster.local."
	return name{Name: check.Name{Kind: kind, FQDN: fqdn}, qtype: dns.TypeA, answer: ip}
}

// externalName returns a name in the client's subdomain of example.com.
func (c *client) externalName(kind, label string, qtype uint16, answer string) name {
	fqdn := label + "." + c.Kind + ".example.com."
	return name{
		Name:    check.Name{Kind: kind, FQDN: fqdn, External: true, TTL: externalTTL},
		qtype:   qtype,
		answer:  answer,
		records: fmt.Sprintln(fqdn, dns.Type(qtype), answer),
	}
}

// names returns one name of each kind. All but the first belong to this client alone: a
// miss of another client could otherwise repair a wrong entry in the kernel's cache.
//
// version counts the changes to the records. The new names differ for each serial, and the
// recent one for each number of faults. Every answer is in a subnet of its own, so one that
// belongs to another name or version shows.
func (c *client) names(version, serial, faults int) []name {
	id := slices.Index(clients, c)
	addr := func(kind, version int) string { return fmt.Sprintf("%d.%d.%d.1", kind, id, byte(version)) }
	addr6 := func(kind, version int) string { return fmt.Sprintf("2001:db8:%d:%d:%d::1", kind, id+1, version+1) }

	// No name has both families: getaddrinfo could combine two versions, or lose one of them.
	changing := clusterIPName("service", c.Kind, addr(12, version))
	if c.ipv6 {
		changing = clusterIPName("service", c.Kind, addr6(12, version))
		changing.qtype = dns.TypeAAAA
	}

	// A Service that is created and deleted in turn.
	transient := clusterIPName("transient", c.Kind, addr(14, version))
	// The search for a missing name ends outside the cluster.
	transient.External = c.Search
	transient.ClusterIP = !c.Search
	if version%2 == 0 {
		transient.answer = check.NXDomain
		transient.manifest = nil
	}

	target := c.externalName("", "target", dns.TypeA, addr(15, 0))
	alias := serviceName("alias", c.Kind, target.answer, testbed.ServiceSpec{ExternalName: target.short()})
	alias.External = true
	alias.Alias = true
	alias.records = target.records
	if !c.Search {
		alias.answer = target.FQDN + " " + target.answer
	}

	large := c.externalName("large", "large", dns.TypeA, fmt.Sprintf("%s-%d", addr(16, 0), largeCount))
	large.Large = true
	large.records = fmt.Sprintf("$GENERATE 1-%d %s %d A 16.%d.0.$\n",
		largeCount, large.FQDN, externalTTL/time.Second, id)
	if c.noEDNS {
		large.answer = check.Truncated
	}

	newExternal := c.externalName("new-external", fmt.Sprint(serial, ".new"), dns.TypeA, addr(17, 0))
	newExternal.records = c.externalName("", "*.new", dns.TypeA, newExternal.answer).records

	// This name is new with each fault, so it has no stale answer then. It is resolved again
	// afterwards.
	recent := c.externalName("recent", fmt.Sprint("recent", faults, ".new"), dns.TypeA, newExternal.answer)
	recent.records = ""

	newCluster := podName("new-cluster", addr(20+serial>>8, serial))
	headless := testbed.ServiceSpec{Hosts: map[string]string{"a": addr(13, version)}}

	return []name{
		clusterIPName("shared", "default", "11.0.0.1"),
		serviceName("headless", c.Kind, addr(13, version), headless),
		c.externalName("external", "www", dns.TypeA, addr(18, version)),
		c.externalName("ipv6", "www6", dns.TypeAAAA, addr6(19, version)),
		changing, transient, alias, large, newExternal, recent, newCluster,
	}
}

// largeCount addresses take 1,600 bytes.
const largeCount = 100

// formatAddresses sorts addresses, and abbreviates consecutive ones as in 10.0.0.1-100.
func formatAddresses(addrs []netip.Addr) string {
	slices.SortFunc(addrs, netip.Addr.Compare)
	var runs []string
	for len(addrs) > 0 {
		n := 1
		for n < len(addrs) && addrs[n] == addrs[n-1].Next() {
			n++
		}
		run := addrs[0].String()
		if n > 1 {
			run += fmt.Sprint("-", addrs[n-1].As16()[15])
		}
		runs = append(runs, run)
		addrs = addrs[n:]
	}
	return strings.Join(runs, " ")
}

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
	qtype    uint16 // for a client that does not use libc
	answer   string
	manifest []byte // for the API server
	records  string // for the zone example.com
}

// short returns the name as an application would pass it to getaddrinfo.
func (n name) short() string {
	return strings.TrimSuffix(strings.TrimSuffix(n.FQDN, ".svc.cluster.local."), ".")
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
	clusterIP := func(ip string) testbed.ServiceSpec { return testbed.ServiceSpec{ClusterIPs: []string{ip}} }
	service := func(kind, namespace, answer string, spec testbed.ServiceSpec) name {
		fqdn := kind + "." + namespace + ".svc.cluster.local."
		return name{Name: check.Name{Kind: kind, FQDN: fqdn, ClusterIP: spec.ClusterIPs != nil}, qtype: dns.TypeA, answer: answer, manifest: spec.Manifest(namespace, kind)}
	}
	external := func(kind, label string, qtype uint16, answer string) name {
		fqdn := label + "." + c.Kind + ".example.com."
		return name{
			Name:  check.Name{Kind: kind, FQDN: fqdn, External: true, TTL: externalTTL},
			qtype: qtype, answer: answer, records: fmt.Sprintln(fqdn, dns.Type(qtype), answer),
		}
	}

	// No name has both families: getaddrinfo could combine two versions, or lose one of them.
	changing := service("service", c.Kind, addr(12, version), clusterIP(addr(12, version)))
	if c.ipv6 {
		changing = service("service", c.Kind, addr6(12, version), clusterIP(addr6(12, version)))
		changing.qtype = dns.TypeAAAA
	}

	// A Service that is created and deleted in turn.
	transient := service("transient", c.Kind, addr(14, version), clusterIP(addr(14, version)))
	// The search for a missing name ends outside the cluster.
	transient.External, transient.ClusterIP = c.Search, !c.Search
	if version%2 == 0 {
		transient.answer, transient.manifest = check.NXDomain, nil
	}

	target := external("", "target", dns.TypeA, addr(15, 0))
	alias := service("alias", c.Kind, target.answer, testbed.ServiceSpec{ExternalName: target.short()})
	alias.External, alias.Alias, alias.records = true, true, target.records
	if !c.Search {
		alias.answer = target.FQDN + " " + target.answer
	}

	large := external("large", "large", dns.TypeA, fmt.Sprintf("%s-%d", addr(16, 0), largeCount))
	large.Large, large.records = true, fmt.Sprintf("$GENERATE 1-%d %s %d A 16.%d.0.$\n", largeCount, large.FQDN, externalTTL/time.Second, id)
	if c.noEDNS {
		large.answer = check.Truncated
	}

	newExternal := external("new-external", fmt.Sprint(serial, ".new"), dns.TypeA, addr(17, 0))
	newExternal.records = external("", "*.new", dns.TypeA, newExternal.answer).records

	// It has no stale answer during a fault, and is resolved again afterwards.
	recent := external("recent", fmt.Sprint("recent", faults, ".new"), dns.TypeA, newExternal.answer)
	recent.records = ""

	// CoreDNS's "pods insecure" returns the address that such a name contains.
	podIP := addr(20+serial>>8, serial)
	newCluster := name{Name: check.Name{Kind: "new-cluster", FQDN: strings.ReplaceAll(podIP, ".", "-") + ".default.pod.cluster.local."}, qtype: dns.TypeA, answer: podIP}

	return []name{
		service("shared", "default", "11.0.0.1", clusterIP("11.0.0.1")),
		service("headless", c.Kind, addr(13, version), testbed.ServiceSpec{Hosts: map[string]string{"a": addr(13, version)}}),
		external("external", "www", dns.TypeA, addr(18, version)),
		external("ipv6", "www6", dns.TypeAAAA, addr6(19, version)),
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
		runs, addrs = append(runs, run), addrs[n:]
	}
	return strings.Join(runs, " ")
}

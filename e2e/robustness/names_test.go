package robustness

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/dnsguard/dnsguard/e2e/robustness/check"
	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// externalTTL is short, so that external names expire during a fault.
const externalTTL = 5 * time.Second

// name is a name with its true answer, and the data that gives it that answer.
type name struct {
	check.Name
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
// version counts the changes to the records. The new names differ for each serial. Every
// answer is in a /24 of its own, so one that belongs to another name or version shows.
func (c *client) names(version, serial int) []name {
	id := slices.Index(clients, c)
	addr := func(kind, version int) string { return fmt.Sprintf("%d.%d.%d.1", kind, id, byte(version)) }
	clusterIP := func(ip string) testbed.ServiceSpec { return testbed.ServiceSpec{ClusterIPs: []string{ip}} }
	service := func(kind, namespace, answer string, spec testbed.ServiceSpec) name {
		return name{Name: check.Name{Kind: kind, FQDN: kind + "." + namespace + ".svc.cluster.local."}, answer: answer, manifest: spec.Manifest(namespace, kind)}
	}
	external := func(kind, label, answer string) name {
		fqdn := label + "." + c.Kind + ".example.com."
		return name{Name: check.Name{Kind: kind, FQDN: fqdn, External: true, TTL: externalTTL}, answer: answer, records: fqdn + " A " + answer + "\n"}
	}

	// A Service that is created and deleted in turn.
	transient := service("transient", c.Kind, addr(14, version), clusterIP(addr(14, version)))
	transient.External = c.libc != "" // the search for a missing name ends outside the cluster
	if version%2 == 0 {
		transient.answer, transient.manifest = check.NXDomain, nil
	}

	target := external("", "target", addr(15, 0))
	alias := service("alias", c.Kind, target.answer, testbed.ServiceSpec{ExternalName: target.short()})
	alias.External, alias.records = true, target.records

	large := external("large", "large", addr(16, 0))
	large.Large, large.records = true, fmt.Sprintf("$GENERATE 1-100 %s %d A 16.%d.0.$\n", large.FQDN, externalTTL/time.Second, id)

	newExternal := external("new-external", fmt.Sprint(serial, ".new"), addr(17, 0))
	newExternal.records = external("", "*.new", newExternal.answer).records

	// CoreDNS's "pods insecure" returns the address that such a name contains.
	podIP := addr(20+serial>>8, serial)
	newCluster := name{Name: check.Name{Kind: "new-cluster", FQDN: strings.ReplaceAll(podIP, ".", "-") + ".default.pod.cluster.local."}, answer: podIP}

	return []name{
		service("shared", "default", "11.0.0.1", clusterIP("11.0.0.1")),
		service("service", c.Kind, addr(12, version), clusterIP(addr(12, version))),
		service("headless", c.Kind, addr(13, version), testbed.ServiceSpec{Hosts: map[string]string{"a": addr(13, version)}}),
		external("external", "www", addr(18, version)),
		transient, alias, large, newExternal, newCluster,
	}
}

// canonicalAnswer reduces addresses to the first of each /24. musl sees only a random part
// of a large answer.
func canonicalAnswer(addrs []netip.Addr) string {
	var firsts []string
	for _, a := range addrs {
		firsts = append(firsts, netip.PrefixFrom(a, 24).Masked().Addr().Next().String())
	}
	slices.Sort(firsts)
	return strings.Join(slices.Compact(firsts), " ")
}

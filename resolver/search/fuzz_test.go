package search

import (
	"strings"
	"testing"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/internal/dnswire"
)

// FuzzSearch checks that all derived names are valid.
func FuzzSearch(f *testing.F) {
	f.Add("db.prod.default.svc.cluster.local", "corp.example a.b", "default", 5)
	f.Add("www.example.com.prod.svc.cluster.local", "", "prod", 5)
	f.Add("a.b.svc.cluster.local", "svc.cluster.local cluster.local", "a", 15)
	f.Add(strings.Repeat("a.", 114)+"default.svc.cluster.local", strings.Repeat("b.", 60), "default", 5)
	f.Add(".", ".", "", -1)
	f.Add("A.DEFAULT.svc.Cluster.LOCAL", "Example.COM. example.com", "default", 0)
	f.Fuzz(func(t *testing.T, qname, searches, namespace string, ndots int) {
		policy, err := New(Config{ClusterDomain: "cluster.local", Domains: []string{"node.example"}, NDots: 5})
		if err != nil {
			t.Fatal(err)
		}
		name, err := dnswire.ParseName(qname)
		if err != nil {
			t.Skip("invalid name")
		}
		pod := Pod{Namespace: namespace, DNSPolicy: ClusterFirst, Searches: strings.Fields(searches), NDots: &ndots}
		list := policy.ListOf(pod)
		if list != nil && (list.NDots < 0 || list.NDots > maxNDots) {
			t.Errorf("ndots %d", list.NDots)
		}
		isName := func(what string, got []byte) {
			if _, end, err := dns.UnpackDomainName(got, 0); err != nil || end != len(got) || end > dnswire.MaxNameLen {
				t.Errorf("%s of %q: invalid name: %x", what, qname, got)
			}
		}
		if trimmed := TrimDomain(name, []byte(clusterZone)); trimmed != nil {
			isName("trimmed", trimmed)
		}
		if zone := []byte(clusterZone); dnswire.IsSubdomain(name, zone) {
			n := ParseClusterName(name, zone)
			if cut := n.Cut(absent); cut != nil && (len(cut) >= len(name) || len(cut) <= len(zone) || !dnswire.IsSubdomain(name, cut)) {
				t.Errorf("%q has the cut %q", qname, cut)
			}
		}
		if list != nil {
			for _, next := range list.Names(name) {
				isName("search", next)
			}
		}
	})
}

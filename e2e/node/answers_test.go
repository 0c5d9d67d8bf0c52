//go:build linux && system

package node

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

const corpZone = `$TTL 3600
@        SOA   ns root 1 1 1 1 3600
@        NS    ns
@        MX    10 v4only
ns       A     192.0.2.53
v4only   A     192.0.2.1
alias    CNAME v4only
dangling CNAME missing
outside  CNAME v4only.example.com.
service  CNAME cart.default.svc.cluster.local.
loop     CNAME loop
old      DNAME corp.test.
*.wild   A     192.0.2.2
zero     0 A   192.0.2.3
text     TXT   "" "a \"b\" \\ \255"
web      HTTPS 1 . alpn=h2 ipv4hint=192.0.2.1
child    NS    ns.child
ns.child A     192.0.2.54
`

const corpBlocks = `
corp.test {
    file %s
}
hosts.test {
    hosts {
        192.0.2.4 db.hosts.test
    }
}
rewritten.test {
    rewrite name suffix .rewritten.test .example.com answer auto
    forward . /etc/resolv.conf
}
blocked.test {
    acl {
        filter type AAAA
        block
    }
}
hostname.bind {
    template CH TXT {
        answer "hostname.bind. 30 CH TXT coredns"
    }
}
`

// describeResponse sends a query from n.pod. It returns the rcode and the records of the response,
// without what may differ between two responses of CoreDNS: order, case, TTLs and SOA serials.
func (n *node) describeResponse(network string, server netip.AddrPort, q dns.Question) []string {
	n.t.Helper()
	ctx, cancel := context.WithTimeout(n.t.Context(), eventually)
	defer cancel()
	m := new(dns.Msg).SetQuestion(q.Name, q.Qtype).SetEdns0(1232, false)
	m.Question[0] = q
	wire, err := m.Pack()
	must(n.t, err)
	wire, err = testbed.Exchange(ctx, n.pod.Namespace, network, server, wire)
	must(n.t, err)
	must(n.t, m.Unpack(wire))
	lines := []string{dns.RcodeToString[m.Rcode]}
	if m.Rcode == dns.RcodeServerFailure {
		return lines // clients ignore its records
	}
	for section, records := range map[string][]dns.RR{"answer": m.Answer, "authority": m.Ns, "additional": m.Extra} {
		for _, rr := range records {
			switch rr := rr.(type) {
			case *dns.OPT:
				continue
			case *dns.SOA:
				rr.Serial = 0
			}
			rr.Header().Ttl = 0
			lines = append(lines, section+" "+strings.ToLower(rr.String()))
		}
	}
	slices.Sort(lines)
	return lines
}

// TestSameAnswers compares a miss, a UDP hit and a TCP hit with the response of CoreDNS itself.
func TestSameAnswers(t *testing.T) {
	t.Parallel()
	zone := filepath.Join(t.TempDir(), "zone")
	must(t, os.WriteFile(zone, []byte(corpZone), 0o600))
	n := newCoreDNSNode(t, testbed.KubeadmCorefile+fmt.Sprintf(corpBlocks, zone))
	n.update(func(c *cluster) {
		c.services["default/db"] = testbed.ServiceSpec{Hosts: map[string]string{"db-0": "10.244.9.1", "db-1": "10.244.9.2"}}
		c.services["default/ext"] = testbed.ServiceSpec{ExternalName: "v4only.example.com"}
		c.services["default/gone"] = testbed.ServiceSpec{ExternalName: "missing.example.com"}
		c.services["default/to-cart"] = testbed.ServiceSpec{ExternalName: serviceName("cart")}
	})
	await(t, "CoreDNS to load the Services", func() bool {
		return n.coreDNSReturns(serviceName("db-1.db"), "10.244.9.2") && n.coreDNSReturns(serviceName("to-cart"), "10.96.7.5")
	})
	n.setEndpoints(n.dns[0])
	d := n.start("dnsguard", intercepting(n)...)
	d.awaitKernelHit(func() { n.resolveA(clusterIP4, cachedName) })

	questions := []dns.Question{
		{Name: "hostname.bind.", Qtype: dns.TypeTXT, Qclass: dns.ClassCHAOS},
		{Name: "hostname.bind.", Qtype: dns.TypeTXT, Qclass: dns.ClassINET},
	}
	for suffix, prefixes := range map[string]string{
		"default.svc.cluster.local.": `cart. ECHO. db. db-0.db. ext. gone. to-cart. missing. *. a\.b\000.`,
		"cluster.local.":             "svc. dns-version. 10-244-9-1.default.pod.",
		"in-addr.arpa.":              "5.7.96.10. 1.2.0.192.",
		"example.com.":               "www. v4only. missing.",
		"corp.test.":                 "alias. dangling. outside. service. loop. v4only.old. x.wild. wild. zero. text. web. x.child.",
		"test.":                      "db.hosts. missing.hosts. www.rewritten. missing.rewritten. blocked.",
	} {
		for _, prefix := range append(strings.Fields(prefixes), "") {
			for qtype := range strings.FieldsSeq("A AAAA CNAME SRV TXT PTR MX NS SOA HTTPS ANY") {
				questions = append(questions, dns.Question{Name: prefix + suffix, Qtype: dns.StringToType[qtype], Qclass: dns.ClassINET})
			}
		}
	}
	for _, q := range questions {
		want := n.describeResponse("udp", netip.AddrPortFrom(n.dns[0].IP4, 53), q)
		for i, network := range []string{"udp", "udp", "tcp"} {
			if diff := cmp.Diff(want, n.describeResponse(network, clusterIP4, q)); diff != "" {
				t.Errorf("%s, query %d (-CoreDNS +dnsguard):\n%s", q.String(), i+1, diff)
				break
			}
		}
	}
	t.Logf("compared %d questions", len(questions))
	if got := n.getaddrinfo(testbed.Musl, n.pod.Namespace, clusterIP4, "alias.corp.test"); got != "192.0.2.1" {
		t.Errorf("musl resolved an alias of an IPv4-only host to %q", got)
	}
}

// TestEditedRecords checks the default TTL caps. CoreDNS gives hosts entries a TTL of an hour, and
// so does the zone for negative responses.
func TestEditedRecords(t *testing.T) {
	t.Parallel()
	const maxTTL = 30 * time.Second
	dir := t.TempDir()
	write := func(name, text string) {
		must(t, os.WriteFile(filepath.Join(dir, "new"), []byte(text), 0o600))
		must(t, os.Rename(filepath.Join(dir, "new"), filepath.Join(dir, name)))
	}
	write("hosts", "192.0.2.1 db.corp.test\n")
	write("zone", corpZone)
	n := newCoreDNSNode(t, testbed.KubeadmCorefile+
		fmt.Sprintf("corp.test {\nhosts %[1]s/hosts {\nreload 100ms\nfallthrough\n}\nfile %[1]s/zone {\nreload 100ms\n}\n}\n", dir))
	n.setEndpoints(n.dns[0])
	d := n.start("dnsguard", intercepting(n)...)
	edited := func(server netip.AddrPort) (count int) {
		for want, q := range map[string]dns.Question{
			"192.0.2.20": {Name: "db.corp.test.", Qtype: dns.TypeA, Qclass: dns.ClassINET},
			"token":      {Name: "_acme-challenge.corp.test.", Qtype: dns.TypeTXT, Qclass: dns.ClassINET},
		} {
			count += strings.Count(fmt.Sprint(n.describeResponse("udp", server, q)), want)
		}
		return count
	}
	d.awaitKernelHit(func() { edited(clusterIP4) })

	write("hosts", "192.0.2.20 db.corp.test\n")
	write("zone", strings.Replace(corpZone, "root 1", "root 2", 1)+"_acme-challenge TXT token\n")
	await(t, "CoreDNS to reload", func() bool { return edited(netip.AddrPortFrom(n.dns[0].IP4, 53)) == 2 })
	start := time.Now()
	if edited(clusterIP4) != 0 {
		t.Fatal("the old responses were not cached")
	}
	for sent := start; edited(clusterIP4) != 2; sent = time.Now() {
		if sent.Sub(start) > maxTTL {
			t.Fatalf("still outdated after %v", maxTTL)
		}
		time.Sleep(200 * time.Millisecond)
	}
	t.Logf("%.1f s behind CoreDNS", time.Since(start).Seconds())
}

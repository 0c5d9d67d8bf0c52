//go:build linux && system

package node

import (
	"cmp"
	"flag"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

var (
	comparedNames  = flag.Int("node.names", 320, "how many names TestSameAsCoreDNS generates for each Corefile")
	comparisonSeed = flag.Uint64("node.seed", 1, "the seed of TestSameAsCoreDNS")
)

// comparedCorefile is a configuration of CoreDNS in TestSameAsCoreDNS.
type comparedCorefile struct {
	name, text string
	// cuts is whether ordinary search steps can be answered without forwarding them.
	cuts bool
	// addsSOA is whether a negative AAAA response may have the zone's SOA record where a template
	// sends none.
	addsSOA bool
	// up and down list names, relative to cluster.local, that get a wrong answer if dnsguard
	// ignores the Corefile: those in up from a cut, and those in down from the watch, during the
	// outage.
	up, down string
}

func comparedCorefiles() []comparedCorefile {
	const web = " web.shop.svc.cluster.local\n"
	edit := func(oldNew ...string) string { return strings.NewReplacer(oldNew...).Replace(testbed.KubeadmCorefile) }
	return []comparedCorefile{
		{name: "kubeadm", text: testbed.KubeadmCorefile, cuts: true, up: "ns.dns"},
		{name: "EKS", text: edit("ttl 30", "", "disable success cluster.local", "", "disable denial cluster.local", ""), cuts: true},
		{name: "AKS", text: withPlugin("template ANY ANY reddog.microsoft.com {\nrcode NXDOMAIN\n}"), cuts: true},
		{name: "pod names", text: withOption("pods verified\nendpoint_pod_names"), cuts: true},
		{name: "second zone", text: edit("kubernetes cluster.local", "kubernetes other.test cluster.local"), cuts: true},
		{
			name: "hosts", cuts: true, up: "db.com api.example.com.svc", down: "late.com late.pay.svc old.shop.svc",
			text: withPlugin("hosts {\n192.0.2.7 db.com.cluster.local api.example.com.svc.cluster.local late.com.cluster.local\n" +
				"192.0.2.8 late.pay.svc.cluster.local old.shop.svc.cluster.local\nfallthrough\n}"),
		},
		{
			name: "rewrite exact", cuts: true, up: "api.example.com.default.svc", down: "late.pay.svc",
			text: withPlugin("rewrite name api.example.com.default.svc.cluster.local" + web + "rewrite name late.pay.svc.cluster.local" + web),
		},
		{
			name: "rewrite regex", cuts: true, up: "web.example.com.default.svc", down: "late.example.com.svc",
			text: withPlugin("rewrite stop {\nname regex (.*)\\.example\\.com {1}.shop.svc.cluster.local\nanswer auto\n}"),
		},
		{
			name: "rewrite suffix", cuts: true, up: "web.com", down: "late.com",
			text: withPlugin("rewrite name suffix .com.cluster.local .shop.svc.cluster.local answer auto"),
		},
		{
			name: "rewrite substring", cuts: true, up: "web.api.example.com.svc", down: "late.api.example.com.svc",
			text: withPlugin("rewrite name substring api.example.com shop answer auto"),
		},
		{
			name: "template", cuts: true, up: "api.example.com", down: "api.late.com",
			text: withPlugin("template IN A com.cluster.local {\nmatch ^api[.]\nanswer \"{{ .Name }} 30 IN A 192.0.2.8\"\nfallthrough\n}"),
		},
		{
			name: "server block", cuts: true, up: "db.com", down: "late.db.com late.pay.svc",
			text: testbed.KubeadmCorefile + "example.com.svc.cluster.local pay.svc.cluster.local db.com.cluster.local {\n" +
				"template IN A {\nanswer \"{{ .Name }} 30 IN A 192.0.2.9\"\n}\ntemplate ANY ANY {\nrcode NOERROR\n}\n}\n",
		},
		{
			name: "template for AAAA", cuts: true, addsSOA: true, up: "api.example.com", down: "late.shop.svc",
			text: withPlugin("template ANY AAAA {\nrcode NOERROR\n}"),
		},
		{name: "acl", text: withPlugin("acl example.com.cluster.local {\nfilter\n}"), up: "api.example.com", down: "late.example.com"},
		{name: "fallthrough", text: edit("fallthrough in-addr.arpa ip6.arpa", "fallthrough"), up: "db.legacy.corp", down: "late.legacy.corp"},
		{name: "namespaces", text: withOption("namespaces default shop"), down: "late.pay.svc"},
		{name: "labels", text: withOption("labels exposed=true"), down: "late.pay.svc"},
		{name: "empty Services", text: withOption("ignore empty_service"), down: "late.pay.svc"},
		{
			name: "several templates for AAAA", cuts: true, addsSOA: true,
			up: "api.example.com db.com", down: "late.shop.svc late.pay.svc",
			text: withPlugin("template IN AAAA {\nmatch ^api ^late[.]shop\nfallthrough\n}\n" +
				"template IN AAAA pay.svc.cluster.local {\nrcode NXDOMAIN\n}\n" +
				"template IN AAAA com.cluster.local {\nmatch ^web\n}"),
		},
		{name: "rewrite AAAA", text: withPlugin("rewrite type AAAA A"), cuts: true, down: "late.shop.svc"},
	}
}

// TestSameAsCoreDNS compares dnsguard's responses for generated Services and names with those of a
// CoreDNS pod that is not an endpoint: first while kube-dns is up, and then while it is down. In
// the outage a query may fail, but it may not get a different answer. The exception is a negative
// answer for AAAA that follows from the one for A.
func TestSameAsCoreDNS(t *testing.T) {
	t.Parallel()
	for i, c := range comparedCorefiles() {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			g := generator{rand.New(rand.NewPCG(*comparisonSeed, uint64(i)))}
			n := newCoreDNSNode(t, c.text, g.addServices)
			n.external.Server.SetZones(testbed.ExternalZone(), wildcardZone(t, "legacy.corp.cluster.local.", 30, "192.0.2.6"), testbed.RootZone())
			endpoint, control := n.dns[0], netip.AddrPortFrom(n.dns[1].IP4, 53)
			n.setEndpoints(endpoint)
			// A slow host must not cause stale answers while kube-dns is up.
			d := n.startCache("timeouts: {stale: 4500ms}", "log: {level: info}")
			n.awaitIntercepted(n.pod, clusterIP4)
			if c.cuts {
				n.awaitCut(serviceName("org"))
			}

			queries := g.queries(*comparedNames*3/4, c.up)
			n.compare(c, control, queries, false)
			counts, err := endpoint.Counts()
			must(t, err)
			checkSaving(t, c, queries, "reached CoreDNS", func(q *comparedQuery) bool {
				return counts[testbed.Question{Name: dns.CanonicalName(q.name), Type: q.qtype}] > 0
			})

			must(t, endpoint.Crash())
			n.setEndpoints()
			d.awaitState("outage")
			queries = g.queries(*comparedNames/4, c.down)
			for _, q := range queries {
				if !c.cuts || !q.ordinaryStep { // it may get no response
					q.timeout = pollTimeout
				}
			}
			n.compare(c, control, queries, true)
			checkSaving(t, c, queries, "failed in the outage", func(q *comparedQuery) bool { return q.failed })
		})
	}
}

// checkSaving checks that few ordinary search steps depended on CoreDNS, if the Corefile allows
// cuts. Some may on a loaded host, where queries are reinjected.
func checkSaving(
	t *testing.T, c comparedCorefile, queries []*comparedQuery, what string, depended func(*comparedQuery) bool,
) {
	t.Helper()
	var all, steps, dependentSteps int
	for _, q := range queries {
		if q.ordinaryStep {
			steps++
		}
		if depended(q) {
			all++
			if q.ordinaryStep {
				dependentSteps++
			}
		}
	}
	t.Logf("%d of %d queries %s, and %d of %d ordinary search steps", all, len(queries), what, dependentSteps, steps)
	if c.cuts && dependentSteps >= steps/4 {
		t.Error("want less than a quarter of the steps")
	}
}

// comparedQuery is a query of the comparison.
type comparedQuery struct {
	name    string
	qtype   uint16
	network string
	timeout time.Duration // 0 means answerTime
	times   int           // the third response can come from the kernel
	// ordinaryStep marks a search step for an external name that no Corefile mentions.
	ordinaryStep bool
	failed       bool // set by compare
}

// compare sends the queries to control and to the ClusterIP, and reports the first differences.
func (n *node) compare(c comparedCorefile, control netip.AddrPort, queries []*comparedQuery, outage bool) {
	const maxReports = 5
	// Most queries that fail in an outage get no response, so more of them have to overlap.
	concurrency := 4
	if outage {
		concurrency = 32
	}
	var (
		wg          sync.WaitGroup
		differences atomic.Int32
		slots       = make(chan struct{}, concurrency)
	)
	for _, q := range queries {
		slots <- struct{}{}
		wg.Go(func() {
			defer func() { <-slots }()
			want := n.tryQuery(n.pod, "udp", control, q.name, q.qtype, answerTime)
			if want == nil {
				n.t.Errorf("%s: no response from the control", q.name)
				return
			}
			for range q.times {
				got := n.tryQuery(n.pod, q.network, clusterIP4, q.name, q.qtype, cmp.Or(q.timeout, answerTime))
				q.failed = isFailure(got)
				if q.failed && outage {
					return
				}
				if outage && isNegativeAAAA(got) {
					n.checkNegativeAAAA(control, got)
					q.failed = true // CoreDNS's answer was not known
					return
				}
				if c.addsSOA && q.qtype == dns.TypeAAAA && !q.failed && len(want.Ns) == 0 {
					got.Ns = nil
				}
				gotText := essence(got, outage)
				wantText := essence(want, outage)
				if gotText == wantText {
					continue
				}
				count := differences.Add(1)
				if count <= maxReports {
					n.t.Errorf("%s %s over %s (outage: %v):\n got %s\nwant %s",
						q.name, dns.Type(q.qtype), q.network, outage, gotText, wantText)
				}
			}
		})
	}
	wg.Wait()
}

// isNegativeAAAA reports whether m is the response of last resort for an AAAA query.
func isNegativeAAAA(m *dns.Msg) bool {
	if m.Question[0].Qtype != dns.TypeAAAA || len(m.Ns) != 1 {
		return false
	}
	soa, ok := m.Ns[0].(*dns.SOA)
	return ok && soa.Ns == "dnsguard.invalid."
}

// checkNegativeAAAA checks that such a response agrees with CoreDNS's answer for type A.
func (n *node) checkNegativeAAAA(control netip.AddrPort, got *dns.Msg) {
	name := got.Question[0].Name
	a := n.tryQuery(n.pod, "udp", control, name, dns.TypeA, answerTime)
	if a == nil || a.Rcode != got.Rcode || (a.Rcode == dns.RcodeSuccess && len(a.Answer) == 0) {
		n.t.Errorf("%s AAAA got %s in the outage, but CoreDNS's answer for A is\n%v", name, dns.RcodeToString[got.Rcode], a)
	}
}

// nameServer is the prefix by which CoreDNS recognizes its own name.
const nameServer = "ns.dns."

// essence formats what must be equal in two responses: the rcode, the AA flag, and the answer and
// authority sections without TTLs, serial and order. In an outage the SOA's minimum is a TTL of
// dnsguard's choice too.
func essence(m *dns.Msg, outage bool) string {
	if isFailure(m) {
		return "failure"
	}
	text := fmt.Sprint(dns.RcodeToString[m.Rcode], " aa=", m.Authoritative)
	if strings.HasPrefix(m.Question[0].Name, nameServer) { // each CoreDNS pod returns its own addresses
		return text
	}
	for _, section := range [][]dns.RR{m.Answer, m.Ns} {
		var records []string
		for _, rr := range section {
			rr = dns.Copy(rr)
			rr.Header().Ttl = 0
			if soa, ok := rr.(*dns.SOA); ok {
				soa.Serial = 0
				if outage {
					soa.Minttl = 0
				}
			}
			records = append(records, strings.ToLower(strings.ReplaceAll(rr.String(), "\t", " ")))
		}
		slices.Sort(records)
		text += fmt.Sprintf(" %q", records)
	}
	return text
}

// generator draws Services and names from a small vocabulary, so that they collide with each other,
// with namespaces, with top-level domains and with the labels that CoreDNS treats specially.
type generator struct{ *rand.Rand }

const (
	generatedNamespaces = "default shop pay io dns"
	generatedServices   = "web db api io pay example any svc ns set cache local"
	generatedLabels     = generatedServices +
		" com shop default dns pod gone tcp http _tcp _http _ * 10-1-2-3 dns-version cluster"
)

// pick returns one of the space-separated words.
func (g generator) pick(words string) string {
	all := strings.Fields(words)
	return all[g.IntN(len(all))]
}

// addServices adds Services of every type, and those that comparedCorefiles relies on. One rewrites
// cachedName to shop/www. No generated name contains "late".
func (g generator) addServices(c *cluster) {
	for i, namespace := range strings.Fields(generatedNamespaces) {
		for j, name := range strings.Fields(generatedServices) {
			v4 := fmt.Sprintf("10.96.%d.%d", 10+i, 1+j)
			v6 := fmt.Sprintf("fd00:10:96::%d:%d", 10+i, 1+j)
			specs := []testbed.ServiceSpec{
				{ClusterIPs: []string{v4}},
				{ClusterIPs: []string{v6}},
				{ClusterIPs: []string{v4, v6}},
				{Hosts: map[string]string{"db": v4, "api": v6}},
				{}, // headless, without endpoints
				{ExternalName: "web.shop.svc.cluster.local"},
			}
			if g.IntN(3) > 0 {
				c.services[namespace+"/"+name] = specs[g.IntN(len(specs))]
			}
		}
	}
	for i, key := range []string{"shop/web", "shop/www", "shop/late", "pay/late"} {
		c.services[key] = testbed.ServiceSpec{ClusterIPs: []string{fmt.Sprint("10.96.9.", 1+i)}}
	}
}

// queries returns A and AAAA queries for the special names, followed by count generated queries.
func (g generator) queries(count int, special string) (queries []*comparedQuery) {
	for name := range strings.FieldsSeq(special) {
		for _, qtype := range []uint16{dns.TypeA, dns.TypeAAAA} {
			queries = append(queries, &comparedQuery{
				name:    name + ".cluster.local.",
				qtype:   qtype,
				network: "udp",
				times:   3,
			})
		}
	}
	for i := range count {
		q := &comparedQuery{
			qtype:        dns.StringToType[g.pick("A AAAA")],
			network:      g.pick("udp udp udp tcp"),
			times:        1,
			ordinaryStep: i%4 == 0,
		}
		if g.IntN(8) == 0 {
			q.times = 3
		}
		if q.ordinaryStep {
			q.name = fmt.Sprint("n", g.Uint32(), ".example.org", g.pick(".default.svc. .svc. ."), "cluster.local.")
		} else {
			q.name = g.name()
			if g.IntN(8) == 0 {
				q.qtype = dns.StringToType[g.pick("SRV TXT SOA HTTPS")]
			}
		}
		queries = append(queries, q)
	}
	return queries
}

// name returns a name in the cluster's zone.
func (g generator) name() string {
	name := g.pick(generatedLabels)
	switch g.IntN(4) {
	case 0:
		for range g.IntN(5) {
			name += "." + g.pick(generatedLabels)
		}
	case 1: // a Service
		name += "." + g.pick(generatedNamespaces+" gone")
	case 2: // an endpoint or a port
		name = g.pick("db api http.tcp _http._tcp 10-96-10-1") + "." + name + "." + g.pick(generatedNamespaces)
	case 3:
		name += "." + g.pick("example.com a.b.example.com com example.io shop.svc.cluster.local dns.cluster.local")
	}
	name += g.pick(".default.svc. .shop.svc. .svc. .svc. .svc. . . .pod.")
	if strings.HasPrefix(name, nameServer) { // CoreDNS serves it only if the zone is in lowercase
		return name + "cluster.local."
	}
	return name + g.pick("cluster.local. cluster.local. Cluster.LOCAL.")
}

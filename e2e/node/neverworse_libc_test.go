//go:build linux && (system || long)

package node

import (
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"text/tabwriter"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// A pod queries its server either directly or through dnsguard.
const (
	libcDirect = iota
	libcGuarded
	numModes
)

var libcModes = [numModes]string{"direct", "guarded"}

// libcFixture has a server for each mode and a pod for each mode and client, so that
// lookups run concurrently and are counted separately.
type libcFixture struct {
	*node
	clients []libcClient
	server  [numModes]netip.Addr // the pods' nameserver
	world   [numModes]*libcWorld
	pods    [numModes][]*testbed.Pod // by client
}

func newLibcFixture(t *testing.T) *libcFixture {
	t.Helper()
	l := &libcFixture{node: newNode(t), clients: libcClients(t)}
	l.corefile = libcCorefile
	l.noServiceEnv = true
	var manifest strings.Builder
	for _, namespace := range []string{"shop", "other"} {
		fmt.Fprintf(&manifest, "---\napiVersion: v1\nkind: Namespace\nmetadata: {name: %s}\n", namespace)
	}
	for mode, name := range libcModes {
		for _, client := range l.clients {
			pod := testenv.AddPod(t, l.Testbed, name+"-"+client.name)
			l.pods[mode] = append(l.pods[mode], pod)
			fmt.Fprintf(&manifest, `---
apiVersion: v1
kind: Pod
metadata: {name: %s, namespace: shop}
spec: {nodeName: node1, dnsPolicy: ClusterFirst, containers: [{name: c, image: i}]}
status: {phase: Running, podIP: %[2]q, podIPs: [{ip: %[2]q}]}
`, pod.Name, pod.IP4)
		}
	}

	for mode, name := range libcModes {
		upstream := testenv.AddPod(t, l.Testbed, "world-"+name)
		l.world[mode] = newLibcWorld(t, upstream, l.clients)
		if mode == libcDirect {
			l.server[mode] = upstream.IP4
			continue
		}
		// Cuts apply only to names that go to the DNS Service.
		fmt.Fprintf(&manifest, `---
apiVersion: v1
kind: Service
metadata: {name: kube-dns, namespace: kube-system}
spec: {clusterIP: %[1]q, clusterIPs: [%[1]q], ports: [{name: dns, protocol: UDP, port: 53}]}
`, upstream.IP4)
		must(t, l.API.SetObjects([]byte(manifest.String())))
		l.server[mode] = netip.AddrFrom4([4]byte{169, 254, 20, byte(10 + mode)})
		if err := l.Node.AddAddress(l.server[mode]); err != nil {
			t.Fatal(err)
		}
		d := l.start(name,
			fmt.Sprintf("listen: [%v]", l.server[mode]),
			"intercept: {mode: none}",
			"guard: {enabled: false}",
			"search: {domains: [node.example]}",
			"timeouts: {stale: 4s, total: 4500ms}",
			"cache: {prefetch: false, zones: {cluster.local: {negative: 1m}}}",
		)
		t.Cleanup(d.stop)
	}
	return l
}

// libcRow holds the measurements of a first lookup and of its immediate repetition.
type libcRow struct{ cold, warm libcMeasure }

type libcMeasure struct {
	found     string
	details   string                   // canonical name, aliases and order of families, if reported
	datagrams int                      // sent by the pod
	forwarded map[testbed.Question]int // received by the upstream
}

func (m *libcMeasure) upstreamQueries() (n int) {
	for _, forwarded := range m.forwarded {
		n += forwarded
	}
	return n
}

// run resolves all cases with one client.
func (l *libcFixture) run(mode, client int) (rows []libcRow, err error) {
	c := l.clients[client]
	pod := l.pods[mode][client]
	resolvConf := fmt.Sprintf(`nameserver %v
search shop.svc.cluster.local svc.cluster.local cluster.local node.example
options ndots:5
`, l.server[mode])
	process, err := c.start(pod, resolvConf)
	if err != nil {
		return nil, err
	}
	failing := false
	for _, lookup := range libcCases() {
		if len(lookup.fails) > 0 && !failing { // musl waits for its timeout after SERVFAIL
			failing = true
			if err := process.stop(); err != nil {
				return nil, err
			}
			if c.name == "musl" {
				resolvConf += "options timeout:3\n"
			}
			process, err = c.start(pod, resolvConf)
			if err != nil {
				return nil, err
			}
		}
		var row libcRow
		row.cold, err = l.measure(mode, pod, process, lookup)
		if err != nil {
			return nil, err
		}
		if !failing {
			row.warm, err = l.measure(mode, pod, process, lookup)
			if err != nil {
				return nil, err
			}
		}
		rows = append(rows, row)
	}
	return rows, process.stop()
}

func (l *libcFixture) measure(mode int, pod *testbed.Pod, p *libcProcess, c libcCase) (m libcMeasure, err error) {
	before, err := datagramsSent(pod)
	if err != nil {
		return m, err
	}
	m.found, err = p.lookup(c.forClient(p.client.name).lookup)
	if err != nil {
		return m, err
	}
	m.found, m.details, _ = strings.Cut(m.found, "\n")
	after, err := datagramsSent(pod)
	m.datagrams = after - before
	m.forwarded = l.world[mode].count(c.mark(p.client.name))
	return m, err
}

// datagramsSent returns how many UDP datagrams have been sent in the pod.
func datagramsSent(pod *testbed.Pod) (int, error) {
	var text []byte
	err := pod.Do(func() (err error) {
		text, err = os.ReadFile("/proc/thread-self/net/snmp")
		return err
	})
	if err != nil {
		return 0, err
	}
	var names []string
	for line := range strings.Lines(string(text)) {
		switch fields := strings.Fields(line); {
		case fields[0] != "Udp:":
		case names == nil:
			names = fields
		default:
			return strconv.Atoi(fields[slices.Index(names, "OutDatagrams")])
		}
	}
	return 0, fmt.Errorf("no UDP counters in %q", text)
}

// TestLibcs checks that real stub resolvers get the same results with and without
// dnsguard. As a long test it also checks their cost. With -v it prints a table.
//
// Undocumented behaviour of glibc 2.36, musl 1.2.3, c-ares 1.18 and busybox 1.35:
//
//   - After SERVFAIL, musl retries four times at once and then waits for its timeout.
//   - musl evaluates A first: it continues after NXDOMAIN for A even if AAAA failed.
//   - musl reports NODATA as EAI_NONAME.
//   - c-ares stops at SERVFAIL. If the other family is negative, the later response
//     decides.
//   - glibc repeats the search when the addresses overflow its buffer.
//   - busybox nslookup searches only for names without a dot, in all domains at once,
//     and never tries those names as given.
func TestLibcs(t *testing.T) {
	t.Parallel()
	l := newLibcFixture(t)
	rows := make([][numModes][]libcRow, len(l.clients))
	var running sync.WaitGroup
	for i, client := range l.clients {
		for mode, name := range libcModes {
			running.Go(func() {
				var err error
				if rows[i][mode], err = l.run(mode, i); err != nil {
					t.Errorf("%s, %s: %v", client.name, name, err)
				}
			})
		}
	}
	running.Wait()
	if t.Failed() {
		return
	}
	t.Log(libcTable(l.clients, rows))
	for i, client := range l.clients {
		for j, c := range libcCases() {
			t.Run(client.name+": "+c.what, func(t *testing.T) {
				var r [numModes]libcRow
				for mode := range r {
					r[mode] = rows[i][mode][j]
				}
				checkLibc(t, client.name, c, r)
			})
		}
	}
}

// checkLibc checks one client's results and costs for one case.
func checkLibc(t *testing.T, client string, c libcCase, r [numModes]libcRow) {
	want := r[libcDirect].cold.found
	if client == "glibc" || client == "go" {
		wrongAddresses := c.found != "" && want != c.found
		unexpectedAddresses := c.found == "" && strings.ContainsAny(want, ".:")
		if wrongAddresses || unexpectedAddresses {
			t.Errorf("invalid test case: got %q without dnsguard, want %q", want, c.found)
		}
	}
	for mode, name := range libcModes {
		if c.settled && client == "c-ares" {
			want = r[mode].cold.found
		}
		if got := r[mode].cold.found; !sameFound(got, want) {
			t.Errorf("%s: finds %q, without dnsguard %q", name, got, want)
		}
		if got, want := r[mode].cold.details, r[libcDirect].cold.details; got != want {
			t.Errorf("%s: canonical name, aliases and order %q, without dnsguard %q", name, got, want)
		}
		if got := r[mode].warm.found; !sameFound(got, want) && len(c.fails) == 0 {
			t.Errorf("%s: finds %q on the second lookup, without dnsguard %q", name, got, want)
		}
	}
	// The counts depend on retransmissions, and on answers that are cached for only 2 s.
	if !realTime || c.names == 0 || client == "busybox" {
		return
	}
	got := [2]int{len(r[libcDirect].cold.forwarded), len(r[libcGuarded].cold.forwarded)}
	if want := [2]int{2 * c.names, 2 * (c.names - c.belowCuts)}; c.belowCuts > 0 && got != want {
		t.Errorf("%d questions reached the upstream without and with dnsguard, want %d", got, want)
	}
	for mode, name := range libcModes {
		want := 2 * c.names // each for A and AAAA
		if got := [2]int{r[mode].cold.datagrams, r[mode].warm.datagrams}; got != [2]int{want, want} {
			t.Errorf("%s: %d datagrams cold and warm, want %d", name, got, want)
		}
		for q := range r[mode].warm.forwarded {
			if mode != libcDirect && !strings.Contains(c.what, "TTL 0") {
				t.Errorf("%s: %v was forwarded although it is cached", name, q)
			}
		}
	}
}

// sameFound compares results. Truncated answers are compared by size, because rotation
// changes which addresses fit.
func sameFound(got, want string) bool {
	n := strings.Count(want, " ")
	mayBeTruncated := n > 20
	return got == want || (mayBeTruncated && strings.Count(got, " ") == n)
}

// libcTable formats all measurements.
func libcTable(clients []libcClient, rows [][numModes][]libcRow) string {
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
	fmt.Fprint(w, "\n\t\tdatagrams\tupstream queries\t\t\n")
	fmt.Fprint(w, "name\tclient\tdirect/guarded\tdirect/guarded\tagain\tfound\n")
	for j, c := range libcCases() {
		for i, client := range clients {
			direct := rows[i][libcDirect][j]
			guarded := rows[i][libcGuarded][j]
			found := direct.cold.found
			if all := strings.Fields(found); len(all) > 2 && strings.HasPrefix(all[2], "192.0.2.") {
				found = fmt.Sprintf("%d addresses", len(all))
			}
			if guarded.cold.found != direct.cold.found {
				found += "; guarded: " + guarded.cold.found
			}
			fmt.Fprintf(w, "%s\t%s\t%d/%d\t%d/%d\t%d\t%s\n", c.what, client.name,
				direct.cold.datagrams, guarded.cold.datagrams,
				direct.cold.upstreamQueries(), guarded.cold.upstreamQueries(), guarded.warm.upstreamQueries(), found)
		}
	}
	_ = w.Flush() // into memory
	return b.String()
}

// libcCase is a name to look up and the records that exist along its search path. "%"
// is replaced by the client's name, so that clients do not share cache entries.
type libcCase struct {
	what    string
	lookup  string
	records []string // with fully qualified owner names
	fails   []string // "name type": SERVFAIL
	found   string   // glibc's result; empty if the lookup fails
	// names is the number of search steps, or 0 if the case is not a plain walk of the
	// search list.
	names int
	// belowCuts is how many of those steps lie below an NXDOMAIN cut.
	belowCuts int
	// settled marks a name with a negative response for one family and SERVFAIL for the
	// other. The result in c-ares depends on which arrives last.
	settled bool
}

// libcCases returns the cases. The search list has four domains, so the literal name is
// the fifth step.
func libcCases() []libcCase {
	many := func(owner string, n int) (records []string) {
		for i := range n {
			records = append(records, fmt.Sprintf("%s A 192.0.2.%d", owner, 100+i))
		}
		return records
	}
	addresses := func(n int) string {
		var all []netip.Addr
		for i := range n {
			all = append(all, netip.AddrFrom4([4]byte{192, 0, 2, byte(100 + i)}))
		}
		return addressLine(all)
	}
	both := func(name string) []string { return []string{name + " A", name + " AAAA"} }
	return []libcCase{
		{
			what: "external, A and AAAA", lookup: "both-%.example.com", found: "192.0.2.1 2001:db8::1", names: 5,
			records: []string{"both-%.example.com. A 192.0.2.1", "both-%.example.com. AAAA 2001:db8::1"},
		},
		{
			what: "external, below cuts", lookup: "cut-%.example.org", found: "192.0.2.21 2001:db8::21", names: 5, belowCuts: 3,
			records: []string{"cut-%.example.org. A 192.0.2.21", "cut-%.example.org. AAAA 2001:db8::21"},
		},
		{
			what: "external, A only", lookup: "four-%.example.com", found: "192.0.2.2", names: 5,
			records: []string{"four-%.example.com. A 192.0.2.2"},
		},
		{
			what: "external, AAAA only", lookup: "six-%.example.com", found: "2001:db8::2", names: 5,
			records: []string{"six-%.example.com. AAAA 2001:db8::2"},
		},
		{
			what: "external, behind CNAMEs", lookup: "www-%.example.com", found: "192.0.2.3 2001:db8::3", names: 5,
			records: []string{
				"www-%.example.com. CNAME cdn-%.example.net.", "cdn-%.example.net. CNAME edge-%.example.net.",
				"edge-%.example.net. A 192.0.2.3", "edge-%.example.net. AAAA 2001:db8::3",
			},
		},
		{
			what: "external, TTL 0", lookup: "zero-%.example.com", found: "192.0.2.18 2001:db8::18", names: 5,
			records: []string{"zero-%.example.com. 0 A 192.0.2.18", "zero-%.example.com. 0 AAAA 2001:db8::18"},
		},
		{
			what: "external, 25 addresses", lookup: "many-%.example.com", found: addresses(25), names: 5,
			records: many("many-%.example.com.", 25),
		},
		// 29 addresses fit in 512 bytes. Clients without EDNS and TCP (busybox, musl before
		// 1.2.4) use the truncated answer.
		{
			what: "external, 28 addresses", lookup: "m28-%.example.com", found: addresses(28),
			records: many("m28-%.example.com.", 28),
		},
		{
			what: "external, 28 addresses and 2 of IPv6", lookup: "mixed-%.example.com", found: addresses(28) + " 2001:db8::19 2001:db8::20",
			records: append(many("mixed-%.example.com.", 28), "mixed-%.example.com. AAAA 2001:db8::19", "mixed-%.example.com. AAAA 2001:db8::20"),
		},
		{
			what: "external, 29 addresses", lookup: "m29-%.example.com", found: addresses(29),
			records: many("m29-%.example.com.", 29),
		},
		{
			what: "external, 60 addresses", lookup: "large-%.example.com", found: addresses(60),
			records: many("large-%.example.com.", 60),
		},
		{
			what: "headless Service of another namespace, 60 addresses", lookup: "huge-%.other", found: addresses(60),
			records: many("huge-%.other.svc.cluster.local.", 60),
		},
		{
			what: "Service of its namespace", lookup: "db-%", found: "10.96.1.1 fd00:10:96::1:1",
			records: []string{"db-%.shop.svc.cluster.local. A 10.96.1.1", "db-%.shop.svc.cluster.local. AAAA fd00:10:96::1:1"},
		},
		{
			what: "Service, svc.ns", lookup: "mq-%.other", found: "10.96.1.3 fd00:10:96::1:3", names: 2,
			records: []string{"mq-%.other.svc.cluster.local. A 10.96.1.3", "mq-%.other.svc.cluster.local. AAAA fd00:10:96::1:3"},
		},
		{
			what: "Service, svc.ns.svc", lookup: "kv-%.other.svc", found: "10.96.1.4", names: 3,
			records: []string{"kv-%.other.svc.cluster.local. A 10.96.1.4"},
		},
		{
			what: "headless pod", lookup: "web-0.web-%", found: "10.244.7.1", names: 1,
			records: []string{"web-0.web-%.shop.svc.cluster.local. A 10.244.7.1"},
		},
		{
			what: "headless pod of another namespace", lookup: "web-0.set-%.other.svc", found: "10.244.7.2", names: 3,
			records: []string{"web-0.set-%.other.svc.cluster.local. A 10.244.7.2"},
		},
		{
			what: "absent pod, absolute", lookup: "web-9.away-%.shop.svc.cluster.local.",
			records: []string{"away-%.shop.svc.cluster.local. A 10.244.7.3", "web-9.away-%.node.example. A 192.0.2.67"},
		},
		{
			what: "absent pod, and a host of its name", lookup: "web-9.gone-%", found: "192.0.2.68",
			records: []string{"gone-%.shop.svc.cluster.local. A 10.244.7.4", "web-9.gone-%.node.example. A 192.0.2.68"},
		},
		{
			what: "in the node's domain", lookup: "box-%.rack", found: "192.0.2.5", names: 4,
			records: []string{"box-%.rack.node.example. A 192.0.2.5"},
		},
		{what: "nowhere", lookup: "none-%.example.com", names: 5},
		{what: "nowhere, one label", lookup: "lone-%"},
		{
			what: "missing, with an existing Service as suffix", lookup: "www.shop.lost-%.uk", names: 5,
			records: []string{"www.shop.lost-%. A 192.0.2.66"},
		},
		{
			what: "NODATA, then data", lookup: "half-%.example.com", found: "192.0.2.6",
			records: []string{"half-%.example.com.svc.cluster.local. TXT x", "half-%.example.com. A 192.0.2.6"},
		},
		{
			what: "NODATA at the first, then data", lookup: "first-%.example.com", found: "192.0.2.7",
			records: []string{"first-%.example.com.shop.svc.cluster.local. TXT x", "first-%.example.com. A 192.0.2.7"},
		},
		{
			what: "NODATA, then nothing", lookup: "void-%.example.com",
			records: []string{"void-%.example.com.svc.cluster.local. TXT x"},
		},
		{
			what: "NODATA at the last", lookup: "empty-%.example.com", names: 5,
			records: []string{"empty-%.example.com. TXT x"},
		},
		{
			what: "A earlier, AAAA later", lookup: "split-%.example.com", found: "192.0.2.8", names: 2,
			records: []string{"split-%.example.com.svc.cluster.local. A 192.0.2.8", "split-%.example.com. AAAA 2001:db8::8"},
		},
		{
			what: "AAAA earlier, A later", lookup: "lips-%.example.com", found: "2001:db8::9", names: 2,
			records: []string{"lips-%.example.com.svc.cluster.local. AAAA 2001:db8::9", "lips-%.example.com. A 192.0.2.9"},
		},
		{
			what: "absolute", lookup: "abs-%.example.com.", found: "192.0.2.14",
			records: []string{"abs-%.example.com. A 192.0.2.14", "abs-%.example.com.shop.svc.cluster.local. A 192.0.2.99"},
		},
		{
			what: "absolute, of the cluster", lookup: "fqdn-%.other.svc.cluster.local.", found: "10.96.1.5",
			records: []string{"fqdn-%.other.svc.cluster.local. A 10.96.1.5"},
		},
		{
			what: "4 dots", lookup: "a.b.quad-%.example.com", found: "192.0.2.15", names: 5,
			records: []string{"a.b.quad-%.example.com. A 192.0.2.15"},
		},
		{
			what: "5 dots", lookup: "a.b.c.five-%.example.com", found: "192.0.2.16",
			records: []string{"a.b.c.five-%.example.com. A 192.0.2.16"},
		},
		{
			what: "5 dots, only in the list", lookup: "a.b.c.list-%.example.com", found: "192.0.2.17",
			records: []string{"a.b.c.list-%.example.com.shop.svc.cluster.local. A 192.0.2.17"},
		},
		{
			what: "AAAA fails", lookup: "v4-%.example.com", found: "192.0.2.4",
			records: []string{"v4-%.example.com. A 192.0.2.4"}, fails: []string{"v4-%.example.com. AAAA"},
		},
		{
			what: "A fails", lookup: "v6-%.example.com", found: "2001:db8::4",
			records: []string{"v6-%.example.com. AAAA 2001:db8::4"}, fails: []string{"v6-%.example.com. A"},
		},
		{
			what: "SERVFAIL, then data", lookup: "bad-%.example.com", found: "192.0.2.10",
			records: []string{"bad-%.example.com. A 192.0.2.10"}, fails: both("bad-%.example.com.svc.cluster.local."),
		},
		{
			what: "SERVFAIL at the first, then data", lookup: "worse-%.example.com", found: "192.0.2.11",
			records: []string{"worse-%.example.com. A 192.0.2.11"}, fails: both("worse-%.example.com.shop.svc.cluster.local."),
		},
		{
			what: "SERVFAIL, then nothing", lookup: "worst-%.example.com",
			fails: both("worst-%.example.com.svc.cluster.local."),
		},
		{
			what: "SERVFAIL at the last", lookup: "end-%.example.com",
			fails: both("end-%.example.com."),
		},
		{
			what: "A denied, AAAA fails, then data", lookup: "den4-%.example.com", found: "192.0.2.12 2001:db8::12", settled: true,
			records: []string{"den4-%.example.com. A 192.0.2.12", "den4-%.example.com. AAAA 2001:db8::12"},
			fails:   []string{"den4-%.example.com.svc.cluster.local. AAAA"},
		},
		{
			what: "AAAA denied, A fails, then data", lookup: "den6-%.example.com", found: "192.0.2.13 2001:db8::13", settled: true,
			records: []string{"den6-%.example.com. A 192.0.2.13", "den6-%.example.com. AAAA 2001:db8::13"},
			fails:   []string{"den6-%.example.com.svc.cluster.local. A"},
		},
	}
}

// forClient substitutes the client's name.
func (c libcCase) forClient(client string) libcCase {
	fill := func(all []string) (out []string) {
		for _, s := range all {
			out = append(out, strings.ReplaceAll(s, "%", client))
		}
		return out
	}
	c.lookup = strings.ReplaceAll(c.lookup, "%", client)
	c.records = fill(c.records)
	c.fails = fill(c.fails)
	return c
}

// mark returns the label that is unique to this case and client.
func (c libcCase) mark(client string) string {
	for label := range strings.SplitSeq(c.lookup, ".") {
		if strings.Contains(label, "%") {
			return strings.ReplaceAll(label, "%", client)
		}
	}
	panic("case " + c.what + " has no name of its own")
}

// libcCorefile tells dnsguard which of the world's cluster names do not follow from Services.
var libcCorefile = withPlugin(
	"template ANY ANY example.com.shop.svc.cluster.local example.com.svc.cluster.local {\nfallthrough\n}",
)

// libcWorld is the upstream for all zones. It counts queries.
type libcWorld struct {
	zones *testbed.DNSServer
	fails map[testbed.Question]bool

	mu       sync.Mutex
	received map[testbed.Question]int
}

// newLibcWorld serves the cases' names in the pod.
func newLibcWorld(t *testing.T, pod *testbed.Pod, clients []libcClient) *libcWorld {
	t.Helper()
	var cases []libcCase
	for _, client := range clients {
		for _, c := range libcCases() {
			cases = append(cases, c.forClient(client.name))
		}
	}
	w := &libcWorld{fails: map[testbed.Question]bool{}, received: map[testbed.Question]int{}}
	// The first matching zone answers, so the root comes last.
	origins := []string{"cluster.local.", "node.example.", "."}
	texts := map[string]*strings.Builder{}
	for _, origin := range origins {
		texts[origin] = new(strings.Builder)
		fmt.Fprintf(texts[origin], "$TTL 300\n%s SOA ns.dns. hostmaster. 1 7200 1800 86400 300\n", origin)
	}
	for _, c := range cases {
		for _, line := range c.records {
			for _, origin := range origins {
				if owner, _, _ := strings.Cut(line, " "); dns.IsSubDomain(origin, owner) {
					fmt.Fprintln(texts[origin], line)
					break
				}
			}
		}
		for _, line := range c.fails {
			name, qtype, _ := strings.Cut(line, " ")
			w.fails[testbed.Question{Name: name, Type: dns.StringToType[qtype]}] = true
		}
	}
	var zones []*testbed.Zone
	for _, origin := range origins {
		z, err := testbed.ParseZone(origin, texts[origin].String())
		if err != nil {
			t.Fatal(err)
		}
		zones = append(zones, z)
	}
	var err error
	w.zones, err = testbed.NewDNSServer(t.Context(), pod.Namespace, zones) // without sockets: ServeDNS calls it
	must(t, err)
	t.Cleanup(func() { _ = w.zones.Close() })
	serveDNS(t, pod.Namespace, netip.AddrPortFrom(pod.IP4, 53), w)
	return w
}

// ServeDNS answers one query.
func (w *libcWorld) ServeDNS(to dns.ResponseWriter, query *dns.Msg) {
	if len(query.Question) != 1 {
		return
	}
	q := testbed.Question{Name: dns.CanonicalName(query.Question[0].Name), Type: query.Question[0].Qtype}
	w.mu.Lock()
	w.received[q]++
	w.mu.Unlock()
	if w.fails[q] {
		_ = to.WriteMsg(new(dns.Msg).SetRcode(query, dns.RcodeServerFailure))
		return
	}
	w.zones.ServeDNS(to, query)
}

// count returns and resets the query counts for names with the label.
func (w *libcWorld) count(label string) map[testbed.Question]int {
	w.mu.Lock()
	defer w.mu.Unlock()
	received := map[testbed.Question]int{}
	for q, n := range w.received {
		if slices.Contains(strings.Split(q.Name, "."), label) {
			received[q] = n
			delete(w.received, q)
		}
	}
	return received
}

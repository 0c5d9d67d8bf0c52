//go:build linux && system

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
	l.corefile, l.noServiceEnv = libcCorefile, true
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
	c, pod := l.clients[client], l.pods[mode][client]
	resolvConf := fmt.Sprintf("nameserver %v\nsearch shop.svc.cluster.local svc.cluster.local cluster.local node.example\noptions ndots:5\n", l.server[mode])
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
			if process, err = c.start(pod, strings.Replace(resolvConf, "ndots:5", "ndots:5 timeout:1", 1)); err != nil {
				return nil, err
			}
		}
		var row libcRow
		if row.cold, err = l.measure(mode, pod, process, lookup); err != nil {
			return nil, err
		}
		if !failing {
			if row.warm, err = l.measure(mode, pod, process, lookup); err != nil {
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
	if m.found, err = p.lookup(c.forClient(p.client.name).lookup); err != nil {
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
// dnsguard, at the expected cost. With -v it prints a table.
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
		if c.found != "" && want != c.found || c.found == "" && strings.ContainsAny(want, ".:") {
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
	if c.names == 0 || client == "busybox" {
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
	return got == want || n > 20 && strings.Count(got, " ") == n
}

// libcTable formats all measurements.
func libcTable(clients []libcClient, rows [][numModes][]libcRow) string {
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
	fmt.Fprint(w, "\n\t\tdatagrams\tupstream queries\t\t\n")
	fmt.Fprint(w, "name\tclient\tdirect/guarded\tdirect/guarded\tagain\tfound\n")
	for j, c := range libcCases() {
		for i, client := range clients {
			a, o := rows[i][libcDirect][j], rows[i][libcGuarded][j]
			found := a.cold.found
			if all := strings.Fields(found); len(all) > 2 && strings.HasPrefix(all[2], "192.0.2.") {
				found = fmt.Sprintf("%d addresses", len(all))
			}
			if o.cold.found != a.cold.found {
				found += "; guarded: " + o.cold.found
			}
			fmt.Fprintf(w, "%s\t%s\t%d/%d\t%d/%d\t%d\t%s\n", c.what, client.name,
				a.cold.datagrams, o.cold.datagrams, a.cold.upstreamQueries(), o.cold.upstreamQueries(), o.warm.upstreamQueries(), found)
		}
	}
	_ = w.Flush() // into memory
	return b.String()
}

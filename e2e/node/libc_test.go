package node

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"text/tabwriter"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// The ways to DNS for a pod: straight to the server, or through a dnsguard that asks the
// steps of searches ahead.
const (
	alone = iota
	ahead
	numModes
)

var libcModes = [numModes]string{"alone", "ahead"}

// libcLab is a node with a dnsguard. Each mode has a
// server of its own, and each client a pod of its own in each mode, so that all
// can work at once and be counted apart.
type libcLab struct {
	*node
	clients []libcClient
	server  [numModes]netip.Addr // what pods ask
	world   [numModes]*libcWorld
	pods    [numModes][]*testbed.Pod // by client
}

func newLibcLab(t *testing.T) *libcLab {
	t.Helper()
	l := &libcLab{node: newNode(t), clients: libcClients(t)}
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
	pods := filepath.Join(l.dir, "pods.yaml")
	if err := os.WriteFile(pods, []byte(manifest.String()), 0o600); err != nil {
		t.Fatal(err)
	}
	for mode, name := range libcModes {
		upstream := testenv.AddPod(t, l.Testbed, "world-"+name)
		l.world[mode] = newLibcWorld(t, upstream, l.clients)
		if mode == alone {
			l.server[mode] = upstream.IP4
			continue
		}
		l.server[mode] = netip.AddrFrom4([4]byte{169, 254, 20, byte(10 + mode)})
		if err := l.Node.AddAddress(l.server[mode]); err != nil {
			t.Fatal(err)
		}
		d := l.start(name,
			fmt.Sprintf("listen: [%v]", l.server[mode]),
			"intercept: {mode: none}",
			"guard: {enabled: false}",
			fmt.Sprintf("kubernetes: {source: file, file: %s, nodeName: node1}", pods),
			fmt.Sprintf("upstreams: [{zones: [.], servers: ['%v']}]", upstream.IP4),
			"search: {domains: [node.example]}",
			// What is counted must not depend on how busy the machine is.
			"timeouts: {hedge: 2s, retry: 3s, stale: 4s, total: 4500ms}",
			"budget: {hedge: 0, retry: 0}",
			"cache: {prefetch: false, zones: {cluster.local: {negative: 1m}}}",
		)
		t.Cleanup(d.stop)
	}
	return l
}

// libcRow is what a client found for a case in one mode, and what it took: cold,
// and at once again.
type libcRow struct{ cold, warm libcMeasure }

type libcMeasure struct {
	found     string
	details   string                   // canonical name, aliases, order of families, as far as the client tells
	datagrams int                      // sent by the pod
	asked     map[testbed.Question]int // of the world
	waits     int                      // for the world, one after the other
}

// questions returns how many questions the world was asked.
func (m *libcMeasure) questions() (n int) {
	for _, asked := range m.asked {
		n += asked
	}
	return n
}

// run has a client look up all cases.
func (l *libcLab) run(mode, client int) (rows []libcRow, err error) {
	c, pod := l.clients[client], l.pods[mode][client]
	resolvConf := fmt.Sprintf("nameserver %v\nsearch shop.svc.cluster.local svc.cluster.local cluster.local node.example\noptions ndots:5\n", l.server[mode])
	process, err := c.start(pod, resolvConf)
	if err != nil {
		return nil, err
	}
	failing := false
	for _, lookup := range libcCases() {
		if len(lookup.fails) > 0 && !failing { // musl waits on SERVFAIL until its time is up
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

func (l *libcLab) measure(mode int, pod *testbed.Pod, p *libcProcess, c libcCase) (m libcMeasure, err error) {
	before, err := datagramsSent(pod)
	if err != nil {
		return m, err
	}
	if m.found, err = p.lookup(c.forClient(p.client.name).lookup); err != nil {
		return m, err
	}
	m.found, m.details, _ = strings.Cut(m.found, "\n")
	m.waits = l.world[mode].waits(c.mark(p.client.name))
	after, err := datagramsSent(pod)
	m.datagrams = after - before
	m.asked = l.world[mode].count(c.mark(p.client.name))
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

// TestLibcs: real clients, with the resolv.conf that kubelet writes, find the
// same with dnsguard and without it, at the cost that is promised. With -v it
// prints what each found and what it took.
//
// What it showed of the clients (glibc 2.36, musl 1.2.3, c-ares 1.18, Go 1.26,
// busybox 1.35) beyond their manuals:
//
//   - SERVFAIL is no better for musl than REFUSED: it asks again four times at
//     once, ignores what comes, and fails when its 5 s are over.
//   - musl judges A first: where A is NXDOMAIN it goes on to the next name,
//     although AAAA failed, but not the other way round.
//   - c-ares does not go on after SERVFAIL. Where one family fails and the
//     other is denied, it does what the answer that comes last says.
//   - glibc makes the whole search again when the addresses do not fit its
//     buffer: twice more for 60.
//   - musl 1.2.3 has no error of its own for NODATA: it is EAI_NONAME.
//   - busybox nslookup searches for names without a dot only, asks all domains
//     at once, and then not the name as it is.
func TestLibcs(t *testing.T) {
	l := newLibcLab(t)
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
				judgeLibc(t, client.name, c, r)
			})
		}
	}
}

// judgeLibc checks what a client found in a case, and what it took.
func judgeLibc(t *testing.T, client string, c libcCase, r [numModes]libcRow) {
	want := r[alone].cold.found
	if client == "glibc" || client == "go" {
		if c.found != "" && want != c.found || c.found == "" && strings.ContainsAny(want, ".:") {
			t.Errorf("alone, it finds %q, not %q: the case is wrong", want, c.found)
		}
	}
	for mode, name := range libcModes {
		if c.settled && client == "c-ares" {
			want = r[mode].cold.found
		}
		if got := r[mode].cold.found; !sameFound(got, want) {
			t.Errorf("%s: finds %q, alone %q", name, got, want)
		}
		if got, want := r[mode].cold.details, r[alone].cold.details; got != want {
			t.Errorf("%s: canonical name, aliases and order %q, alone %q", name, got, want)
		}
		if got := r[mode].warm.found; !sameFound(got, want) && len(c.fails) == 0 {
			t.Errorf("%s: finds %q when asked again, alone %q", name, got, want)
		}
	}
	if c.names == 0 || client == "busybox" {
		return
	}
	if got := [2]int{r[alone].cold.waits, r[ahead].cold.waits}; strings.HasPrefix(c.lookup, far) && got != [2]int{c.names, 2} {
		t.Errorf("%d upstream round trips without and with dnsguard, want %d and 2", got, c.names)
	}
	for mode, name := range libcModes {
		want := 2 * c.names // each for A and AAAA
		if got := [2]int{r[mode].cold.datagrams, r[mode].warm.datagrams}; got != [2]int{want, want} {
			t.Errorf("%s: %d datagrams cold and warm, want %d", name, got, want)
		}
		for q := range r[mode].warm.asked { // what was asked ahead in vain may come late, but not twice
			if mode != alone && r[mode].cold.asked[q] > 0 && !strings.Contains(c.what, "TTL 0") {
				t.Errorf("%s: %v is asked upstream when warm", name, q)
			}
		}
	}
}

// sameFound reports whether a client has found the same. Addresses rotate: of more than fit
// into a datagram, clients without TCP find others each time.
func sameFound(got, want string) bool {
	n := strings.Count(want, " ")
	return got == want || n > 20 && strings.Count(got, " ") == n
}

// libcTable shows everything.
func libcTable(clients []libcClient, rows [][numModes][]libcRow) string {
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
	fmt.Fprint(w, "\n\t\tdatagrams\tquestions upstream\t\t\n")
	fmt.Fprint(w, "name\tclient\talone/ahead\talone/ahead\tagain\tfound\n")
	for j, c := range libcCases() {
		for i, client := range clients {
			a, o := rows[i][alone][j], rows[i][ahead][j]
			found := a.cold.found
			if all := strings.Fields(found); len(all) > 2 && strings.HasPrefix(all[2], "192.0.2.") {
				found = fmt.Sprintf("%d addresses", len(all))
			}
			if o.cold.found != a.cold.found {
				found += "; ahead: " + o.cold.found
			}
			fmt.Fprintf(w, "%s\t%s\t%d/%d\t%d/%d\t%d\t%s\n", c.what, client.name,
				a.cold.datagrams, o.cold.datagrams, a.cold.questions(), o.cold.questions(), o.warm.questions(), found)
		}
	}
	_ = w.Flush() // into memory
	return b.String()
}

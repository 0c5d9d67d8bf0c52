package node

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
	"github.com/dnsguard/dnsguard/internal/admin"
)

// Tests of the whole daemon on a laboratory's node, as a process of its own.

// Exit codes of dnsguard.
const (
	exitOK      = 0
	exitFailure = 1
)

func TestMain(m *testing.M) {
	if text := os.Getenv(confineEnv); text != "" {
		becomeConfined(text)
	}
	if os.Getenv(goLookupEnv) != "" {
		goLookups(os.Stdin, os.Stdout)
		return
	}
	code := m.Run()
	if builtDir != "" {
		_ = os.RemoveAll(builtDir)
	}
	os.Exit(code)
}

// Addresses of DNS on a node: what pods are told, and where the daemon listens.
var (
	listen4    = netip.MustParseAddrPort("172.30.0.2:53") // the node's own
	clusterIP4 = netip.MustParseAddrPort("10.96.0.10:53")
	clusterIP6 = netip.MustParseAddrPort("[fd00:10:96::a]:53")
	linkLocal4 = netip.MustParseAddrPort("169.254.20.10:53")
	linkLocal6 = netip.MustParseAddrPort("[fd53:dd:20::10]:53")
	loopback53 = netip.MustParseAddrPort("127.0.0.1:53")
)

// cachedName is in the stand-ins' zones, with a TTL that outlives a test.
const cachedName = "www.example.com."

// node is a laboratory with two DNS pods, a client pod, and a file that stands
// for the API server.
type node struct {
	*testbed.Testbed
	t       *testing.T
	dns     []*testbed.DNSPod
	pod     *testbed.Pod
	dir     string // of the files: short, since a socket's path must be
	exe     string // the program
	cluster cluster

	noServiceEnv bool // as of pods that were started before the DNS Service
}

// newNode makes one. All DNS pods serve.
func newNode(t *testing.T) *node {
	t.Helper()
	testenv.Require(t)
	exe := built(t)
	testenv.CheckLeaks(t)
	dir, err := os.MkdirTemp("", "dg") //nolint:usetesting // its paths are too long for sockets
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	n := &node{Testbed: testenv.New(t), t: t, dir: dir, exe: exe}
	n.dns = testenv.AddDNS(t, n.Testbed, "dns-a", "dns-b")
	n.pod = testenv.AddPod(t, n.Testbed, "client")
	n.cluster = cluster{endpoints: map[string][]clusterEndpoint{}}
	for _, d := range n.dns {
		n.cluster.setEndpoint(d, "")
	}
	n.cluster.pods = append(n.cluster.pods, clusterPod{name: "client", pod: n.pod})
	n.cluster.write(n.clusterFile())
	return n
}

func (n *node) clusterFile() string { return filepath.Join(n.dir, "cluster.yaml") }

// tell writes what the API server would say now.
func (n *node) update(change func(*cluster)) {
	n.t.Helper()
	change(&n.cluster)
	n.cluster.write(n.clusterFile())
}

// configuration is the daemon's file. more replaces or adds top-level keys, one
// a line.
func (n *node) configuration(name string, more ...string) string {
	keys := map[string]string{
		"listen":     fmt.Sprintf("[%v, 127.0.0.1]", listen4.Addr()),
		"control":    n.control(name),
		"http":       `""`,
		"kubernetes": fmt.Sprintf("{source: file, file: %s, nodeName: node1}", n.clusterFile()),
		"intercept":  "{mode: none}",
		"guard":      "{enabled: true}",
		"log":        "{level: debug, format: text}",
	}
	for _, line := range more {
		key, value, _ := strings.Cut(line, ":")
		keys[key] = value
	}
	var b strings.Builder
	for key, value := range keys {
		fmt.Fprintf(&b, "%s: %s\n", key, value)
	}
	return b.String()
}

func (n *node) control(name string) string { return filepath.Join(n.dir, name+".sock") }

// guardd is a dnsguard process on the node.
type daemon struct {
	n       *node
	t       *testing.T
	proc    *testbed.Process
	log     *logBuffer
	config  string
	control string
}

// launch starts "dnsguard run". name tells apart those that run together.
func (n *node) launch(name string, more ...string) *daemon {
	n.t.Helper()
	d := &daemon{n: n, t: n.t, log: new(logBuffer), config: filepath.Join(n.dir, name+".yaml"), control: n.control(name)}
	if err := os.WriteFile(d.config, []byte(n.configuration(name, more...)), 0o600); err != nil {
		n.t.Fatal(err)
	}
	d.proc = n.program(d.log, "run", "--config", d.config)
	n.t.Cleanup(func() {
		if n.t.Failed() {
			n.t.Logf("log of %s:\n%s", name, d.log)
		}
	})
	return d
}

// start launches and waits until it is ready.
func (n *node) start(name string, more ...string) *daemon {
	n.t.Helper()
	d := n.launch(name, more...)
	d.awaitReady()
	return d
}

// program starts dnsguard on the node.
func (n *node) program(out *logBuffer, args ...string) *testbed.Process {
	n.t.Helper()
	env := os.Environ()
	if !n.noServiceEnv {
		env = append(env, "KUBE_DNS_SERVICE_HOST="+clusterIP4.Addr().String())
	}
	p, err := n.Node.Start(testbed.Command{Path: n.exe, Args: args, Env: env, Stdout: out, Stderr: out})
	if err != nil {
		n.t.Fatal(err)
	}
	return p
}

// command runs dnsguard on the node to its end, and returns its exit code and
// what it printed, errors too.
func (n *node) command(args ...string) (code int, out string) {
	n.t.Helper()
	var l logBuffer
	p := n.program(&l, args...)
	select {
	case <-p.Done():
	case <-time.After(eventually):
		_ = p.Signal(syscall.SIGKILL)
		n.t.Errorf("dnsguard %v does not end: %s", args, &l)
	}
	var exit interface{ ExitCode() int }
	if errors.As(p.Err(), &exit) {
		code = exit.ExitCode()
	}
	return code, l.String()
}

// eventually is how long a test waits for what must come, with the machine
// busy otherwise.
const eventually = 20 * time.Second

// await waits until ok, and fails the test if that does not come.
func await(t *testing.T, what string, ok func() bool) time.Duration {
	t.Helper()
	start := time.Now()
	for !ok() {
		if time.Since(start) > eventually {
			t.Fatalf("never: %s", what)
		}
		time.Sleep(5 * time.Millisecond) // nothing outside the process tells of it
	}
	return time.Since(start)
}

// page gets a page over the control socket, whatever its status.
func (d *daemon) get(path string) string {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	body, err := admin.Get(ctx, d.control, path)
	if err != nil {
		return err.Error()
	}
	return body
}

func (d *daemon) awaitReady() {
	d.t.Helper()
	last := ""
	defer func() {
		if d.t.Failed() {
			d.t.Logf("/readyz said %q", last)
		}
	}()
	await(d.t, "ready", func() bool {
		last = d.get("/readyz")
		return strings.HasPrefix(last, "ok")
	})
}

// awaitLog waits for a line of the log that holds all texts.
func (d *daemon) awaitLog(texts ...string) string {
	d.t.Helper()
	var line string
	await(d.t, fmt.Sprintf("a line of the log with %q", texts), func() bool {
		line = d.logged(texts...)
		return line != ""
	})
	return line
}

// logged returns the first line of the log that holds all texts.
func (d *daemon) logged(texts ...string) string {
	for line := range strings.Lines(d.log.String()) {
		all := true
		for _, text := range texts {
			all = all && strings.Contains(line, text)
		}
		if all {
			return line
		}
	}
	return ""
}

// metric sums a metric's series whose labels hold all the texts.
func (d *daemon) metric(name string, labels ...string) float64 {
	sum := 0.0
	for line := range strings.Lines(d.get("/metrics")) {
		series, value, ok := strings.Cut(strings.TrimSpace(line), " ")
		bare, set, _ := strings.Cut(series, "{")
		if !ok || bare != name {
			continue
		}
		for _, l := range labels {
			ok = ok && strings.Contains(set, l)
		}
		if v, err := strconv.ParseFloat(value, 64); ok && err == nil {
			sum += v
		}
	}
	return sum
}

func (d *daemon) signal(s syscall.Signal) {
	d.t.Helper()
	if err := d.proc.Signal(s); err != nil {
		d.t.Fatal(err)
	}
}

// kill ends the process as the OOM killer would.
func (d *daemon) kill() {
	d.t.Helper()
	d.signal(syscall.SIGKILL)
	<-d.proc.Done()
}

// exited waits for the process's end, which must be in order.
func (d *daemon) exited() {
	d.t.Helper()
	select {
	case <-d.proc.Done():
		if err := d.proc.Err(); err != nil {
			d.t.Errorf("ended: %v", err)
		}
	case <-time.After(eventually):
		d.t.Fatal("does not end")
	}
}

// stop ends the process as kubelet would.
func (d *daemon) stop() {
	d.t.Helper()
	d.signal(syscall.SIGTERM)
	d.exited()
}

// asked counts how often the DNS pods were asked for cachedName.
func (n *node) upstreamQueries() int {
	sum := 0
	for _, d := range n.dns {
		sum += d.Server.Counts()[testbed.Question{Name: cachedName, Type: dns.TypeA}]
	}
	return sum
}

// ask asks once and returns the error, if any.
func (n *node) query(from *testbed.Namespace, network string, server netip.AddrPort, name string) error {
	ctx, cancel := context.WithTimeout(n.t.Context(), 2*time.Second)
	defer cancel()
	reply, err := testbed.Query(ctx, from, network, server, name, dns.TypeA)
	switch {
	case err != nil:
		return err
	case reply.Rcode != dns.RcodeSuccess || len(reply.Answer) == 0:
		return fmt.Errorf("answer to %s: %v", name, reply)
	}
	return nil
}

// servers are the addresses that clients ask.
func (n *node) servers() []netip.AddrPort {
	if n.IPv6 {
		return []netip.AddrPort{clusterIP4, linkLocal4, clusterIP6, linkLocal6}
	}
	return []netip.AddrPort{clusterIP4, linkLocal4}
}

// flowsFrom lists the tracked DNS flows of one client.
func (n *node) flowsFrom(addr netip.Addr) []testbed.Flow {
	n.t.Helper()
	all, err := n.Node.Flows()
	if err != nil {
		n.t.Fatal(err)
	}
	var out []testbed.Flow
	for _, f := range all {
		if f.Client.Addr() == addr {
			out = append(out, f)
		}
	}
	return out
}

// cluster is what the file says.
type cluster struct {
	endpoints   map[string][]clusterEndpoint // by address type
	pods        []clusterPod
	noService   bool
	annotations string // of the DNS Service
	other       string // the address of a Service kube-system/other
}

type clusterEndpoint struct {
	addr       netip.Addr
	conditions string
	pod        string
}

type clusterPod struct {
	name        string
	pod         *testbed.Pod
	annotations string
}

// serve makes a DNS pod an endpoint.
func (c *cluster) setEndpoint(d *testbed.DNSPod, conditions string) {
	c.removeEndpoint(d)
	if conditions == "" {
		conditions = "{ready: true, serving: true, terminating: false}"
	}
	c.endpoints["IPv4"] = append(c.endpoints["IPv4"], clusterEndpoint{d.IP4, conditions, d.Name})
	if d.IP6.IsValid() {
		c.endpoints["IPv6"] = append(c.endpoints["IPv6"], clusterEndpoint{d.IP6, conditions, d.Name})
	}
}

// leave takes a DNS pod out of the slices.
func (c *cluster) removeEndpoint(d *testbed.DNSPod) {
	for kind, all := range c.endpoints {
		var rest []clusterEndpoint
		for _, e := range all {
			if e.addr != d.IP4 && e.addr != d.IP6 {
				rest = append(rest, e)
			}
		}
		c.endpoints[kind] = rest
	}
}

// write replaces the file in one step, as a mounted ConfigMap changes.
func (c *cluster) write(file string) {
	var b bytes.Buffer
	b.WriteString("apiVersion: v1\nkind: Namespace\nmetadata: {name: default}\n---\napiVersion: v1\nkind: Namespace\nmetadata: {name: kube-system}\n")
	if !c.noService {
		fmt.Fprintf(&b, `---
apiVersion: v1
kind: Service
metadata: {name: kube-dns, namespace: kube-system, annotations: {%[3]s}}
spec:
  clusterIP: %[1]s
  clusterIPs: ["%[1]s", "%[2]s"]
  ports:
  - {name: dns, protocol: UDP, port: 53, targetPort: 53}
  - {name: dns-tcp, protocol: TCP, port: 53, targetPort: 53}
`, clusterIP4.Addr(), clusterIP6.Addr(), c.annotations)
	}
	if c.other != "" {
		fmt.Fprintf(&b, `---
apiVersion: v1
kind: Service
metadata: {name: other, namespace: kube-system}
spec:
  clusterIP: %[1]s
  clusterIPs: [%[1]q]
  ports: [{name: dns, protocol: UDP, port: 53}]
`, c.other)
	}
	for kind, endpoints := range c.endpoints {
		fmt.Fprintf(&b, `---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: kube-dns-%s, namespace: kube-system, labels: {kubernetes.io/service-name: kube-dns}}
addressType: %s
ports:
- {name: dns, protocol: UDP, port: 53}
- {name: dns-tcp, protocol: TCP, port: 53}
endpoints:
`, strings.ToLower(kind), kind)
		for _, e := range endpoints {
			fmt.Fprintf(&b, "- {addresses: [%q], conditions: %s, targetRef: {kind: Pod, namespace: kube-system, name: %s}}\n", e.addr, e.conditions, e.pod)
		}
	}
	for _, p := range c.pods {
		ips := fmt.Sprintf("{ip: %q}", p.pod.IP4)
		if p.pod.IP6.IsValid() {
			ips += fmt.Sprintf(", {ip: %q}", p.pod.IP6)
		}
		fmt.Fprintf(&b, `---
apiVersion: v1
kind: Pod
metadata: {name: %s, namespace: default, annotations: {%s}}
spec: {nodeName: node1, dnsPolicy: ClusterFirst, containers: [{name: c, image: i}]}
status: {phase: Running, podIP: %q, podIPs: [%s]}
`, p.name, p.annotations, p.pod.IP4, ips)
	}
	if err := os.WriteFile(file+".new", b.Bytes(), 0o600); err != nil {
		panic(err)
	}
	if err := os.Rename(file+".new", file); err != nil {
		panic(err)
	}
}

// lines collects what a daemon logs.
type logBuffer struct {
	mu  sync.Mutex
	buf bytes.Buffer
}

func (l *logBuffer) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.buf.Write(b)
}

func (l *logBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.buf.String()
}

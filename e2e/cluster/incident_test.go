//go:build linux && long

package cluster

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/dnsguard/dnsguard/e2e/kubelab"
	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/hostenv"
)

// meshClient is a running testdata/mesh.c.
type meshClient struct {
	t       *testing.T
	process *testbed.Process
	out     *kubelab.Log
	early   int // failures before the incident
}

var meshProgram struct {
	once sync.Once
	path string
	err  error
}

// compileMesh compiles the client, once.
func compileMesh(t *testing.T) string {
	t.Helper()
	p := &meshProgram
	p.once.Do(func() {
		p.path, p.err = filepath.Abs(filepath.Join("../..", ".cache", "e2e", "mesh"))
		if p.err != nil {
			return
		}
		args := []string{"-O1", "-Wall", "-Wextra", "-o", p.path, "testdata/mesh.c", "-lcares"}
		out, err := exec.CommandContext(t.Context(), "cc", args...).CombinedOutput()
		if err != nil {
			p.err = fmt.Errorf("compile testdata/mesh.c (Debian packages gcc, libc6-dev, libc-ares-dev): %w\n%s",
				err, out)
		}
	})
	if p.err != nil {
		hostenv.Missing(t, p.err)
	}
	return p.path
}

// The client's settings. c-ares doubles the timeout on each try, so a lookup fails
// after 4.2 s.
const (
	meshNames    = 200
	meshInterval = time.Second
	meshTimeout  = 600 * time.Millisecond
	meshTries    = 3
)

// startMesh starts the client in a pod, and waits until each name has been answered twice.
func startMesh(t *testing.T, pod *testbed.Namespace) *meshClient {
	t.Helper()
	m := &meshClient{t: t, out: new(kubelab.Log)}
	var names strings.Builder
	for i := range meshNames { // CoreDNS answers for any pod ("pods insecure")
		fmt.Fprintf(&names, "10-1-0-%d.default.pod.cluster.local.\n", i)
	}
	script := fmt.Sprintf("exec %s %v %d %d %d </run/names",
		compileMesh(t), kubelab.DNS4.Addr(), meshInterval.Milliseconds(), meshTimeout.Milliseconds(), meshTries)
	var err error
	m.process, err = pod.Start(testbed.Command{
		Path:   "/bin/sh",
		Args:   []string{"-c", script},
		Stdout: m.out,
		Stderr: os.Stderr,
		Files:  map[string][]byte{"names": []byte(names.String())},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(m.process.Kill)
	m.awaitRounds(2)
	m.early = m.failed()
	return m
}

// awaitRounds waits until every name has been looked up the given number of additional
// times.
func (m *meshClient) awaitRounds(more int) {
	m.t.Helper()
	want := m.round() + more
	ctx, cancel := context.WithTimeout(m.t.Context(), eventually)
	defer cancel()
	err := kubelab.Await(ctx, fmt.Sprintf("%d more rounds of the mesh client", more), func(context.Context) error {
		if got := m.round(); got < want {
			return fmt.Errorf("%d of %d", got, want)
		}
		return nil
	})
	if err != nil {
		m.t.Fatal(err)
	}
}

// round returns the number of completed rounds.
func (m *meshClient) round() int {
	n := 0
	for line := range strings.Lines(m.out.String()) {
		fmt.Sscanf(line, "round %d", &n)
	}
	return n
}

// failed returns how many resolutions have failed so far.
func (m *meshClient) failed() int { return strings.Count(m.out.String(), "fail ") }

// port returns the client's UDP port and fails the test if it has used several.
func (m *meshClient) port() uint16 {
	m.t.Helper()
	var ports []uint16
	for line := range strings.Lines(m.out.String()) {
		var port uint16
		if n, _ := fmt.Sscanf(line, "socket udp %d", &port); n == 1 {
			ports = append(ports, port)
		}
	}
	if len(ports) != 1 {
		m.t.Fatalf("the mesh client has used the ports %v, not one", ports)
	}
	return ports[0]
}

// brief returns the client's output with only the first failures.
func (m *meshClient) brief() string {
	const shown = 20
	var b strings.Builder
	fails := 0
	for line := range strings.Lines(m.out.String()) {
		if strings.HasPrefix(line, "fail") {
			fails++
			if fails > shown {
				continue
			}
		}
		b.WriteString(line)
	}
	return b.String()
}

// meshResult is the client's final report.
type meshResult struct {
	resolutions, failed int
	early               int // failures before the incident
	worst               time.Duration
	output              string // abbreviated
}

// stop ends the client.
func (m *meshClient) stop() meshResult {
	m.t.Helper()
	if err := m.process.Signal(syscall.SIGTERM); err != nil {
		m.t.Fatalf("mesh client: %v\n%s", err, m.out.Tail(20))
	}
	<-m.process.Done()
	r := meshResult{early: m.early, output: m.brief()}
	var worst int
	for line := range strings.Lines(m.out.String()) {
		fmt.Sscanf(line, "done %d %d %d", &r.resolutions, &r.failed, &worst)
	}
	r.worst = time.Duration(worst) * time.Millisecond
	if r.resolutions == 0 {
		m.t.Fatalf("the mesh client printed no report: %v\n%s", m.process.Err(), m.out.Tail(20))
	}
	return r
}

// TestIncident hangs and deletes a CoreDNS pod. kube-proxy keeps the conntrack entries
// of a terminating pod, so on the control a client with one UDP socket fails until the
// pod is gone. With dnsguard no lookup may fail, whether the client is intercepted or
// only guarded. The guard is resting when that begins, as it is on an ordinary day.
//
// The demo shows the same incident, with a model of kube-proxy that deleteHungPod checks.
func TestIncident(t *testing.T) {
	w := realTimeFixture(t)
	defer w.shortenResync()()
	control := startMesh(t, w.without.pod)
	hangs := w.endpointOf(w.without, "app=client", control)
	answered := startMesh(t, w.with.pod)
	guarded := w.startMeshPinnedTo(hangs, "app=excluded")
	w.await("the guard to rest", func(context.Context) error {
		listens, err := w.with.HasConntrackListener()
		if listens {
			return errors.New("it listens to conntrack events")
		}
		return err
	})
	w.checkIncident(hangs, control, map[string]*meshClient{"answered by dnsguard": answered, "guarded only": guarded})
}

// startMeshPinnedTo starts a client whose conntrack entry leads to the given CoreDNS pod. The label
// selects the client's pod on dnsguard's node.
func (w *fixture) startMeshPinnedTo(endpoint netip.Addr, label string) *meshClient {
	w.t.Helper()
	for range 32 { // each attempt picks one of two pods at random
		m := startMesh(w.t, w.netns(w.with, label))
		if w.endpointOf(w.with, label, m) == endpoint {
			return m
		}
		m.stop()
	}
	w.t.Fatalf("no flow of %s leads to %v", label, endpoint)
	return nil
}

// checkIncident hangs and deletes the CoreDNS pod that the control is pinned to, and then stops the
// clients. The control must have had an outage, and the protected clients no failed lookup.
func (w *fixture) checkIncident(hangs netip.Addr, control *meshClient, protected map[string]*meshClient) {
	t := w.t
	t.Helper()
	var victim *node
	for _, n := range []*node{w.with, w.without} {
		if w.podOn(n, dnsLabel).Status.PodIP == hangs.String() {
			victim = n
		}
	}
	if victim == nil {
		t.Fatalf("no CoreDNS pod has the address %v", hangs)
	}
	name := w.podOn(victim, dnsLabel).Metadata.Name
	w.must(syscall.Kill(w.process(victim, dnsLabel), syscall.SIGSTOP))
	w.deleteHungPod(name, hangs, control)
	w.kubectl("-n", "kube-system", "rollout", "status", "deploy/coredns")
	control.awaitRounds(2)
	for _, m := range protected {
		m.awaitRounds(2)
	}

	r := control.stop()
	t.Logf("without dnsguard: %d of %d resolutions failed, the slowest took %v", r.failed, r.resolutions, r.worst)
	if r.failed-r.early < meshNames {
		t.Errorf("only %d resolutions failed: no outage:\n%s", r.failed-r.early, r.output)
	}
	for what, m := range protected {
		r := m.stop()
		t.Logf("%s: %d of %d resolutions failed, the slowest took %v", what, r.failed, r.resolutions, r.worst)
		if r.failed > r.early {
			t.Errorf("%s: %d resolutions failed:\n%s", what, r.failed-r.early, r.output)
		}
	}
}

// deleteHungPod deletes the CoreDNS pod that the control's client is pinned to. kube-proxy must
// keep the client's conntrack entry while the pod is terminating and serving, and delete it
// afterwards.
func (w *fixture) deleteHungPod(name string, addr netip.Addr, control *meshClient) {
	w.t.Helper()
	terminating := func(context.Context) error {
		const format = `jsonpath={range .items[*].endpoints[*]}{.addresses[0]} ` +
			`{.conditions.serving} {.conditions.terminating},{end}`
		endpoints := w.kubectl("-n", "kube-system", "get", "endpointslices",
			"-l", "kubernetes.io/service-name=kube-dns", "-o", format)
		if !slices.Contains(strings.Split(endpoints, ","), addr.String()+" true true") {
			return errors.New(endpoints)
		}
		return nil
	}
	w.kubectl("-n", "kube-system", "delete", "pod", name, "--wait=false")
	w.await("the pod to be terminating and serving", terminating)
	time.Sleep(3 * time.Second) // kube-proxy syncs at most once a second
	got := w.endpointOf(w.without, "app=client", control)
	w.must(terminating(w.timeout())) // its readiness probe takes 20 s to fail
	if got != addr {
		w.t.Errorf("kube-proxy has moved the client to %v while its pod is serving: update the demo and the documents", got)
	}

	w.kubectl("-n", "kube-system", "delete", "pod", name, "--ignore-not-found") // returns when kubelet has killed it
	w.await("kube-proxy to delete the pod's flows", func(context.Context) error {
		flows, err := w.without.Flows()
		for _, f := range flows {
			if f.Endpoint.Addr() == addr {
				return fmt.Errorf("left: %v", f)
			}
		}
		return err
	})
}

// shortenResync restarts dnsguard with a guard that rests after 20 s.
func (w *fixture) shortenResync() (restore func()) {
	const section = "  config.yaml: |\n"
	w.apply(strings.Replace(manifest(w.t), section, section+"    guard: {resync: 20s}\n", 1))
	w.rollGuard()
	return func() {
		w.apply(manifest(w.t))
		w.rollGuard()
	}
}

// endpointOf returns the CoreDNS pod in the client's conntrack entry.
func (w *fixture) endpointOf(n *node, label string, m *meshClient) netip.Addr {
	w.t.Helper()
	client, err := netip.ParseAddr(w.podOn(n, label).Status.PodIP)
	w.must(err)
	f, ok, err := n.FlowOf(netip.AddrPortFrom(client, m.port()), kubelab.DNS4)
	if err != nil || !ok {
		w.t.Fatalf("no flow of %s on %s: %v", label, n.Name, err)
	}
	return f.Endpoint.Addr()
}

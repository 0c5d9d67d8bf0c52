//go:build linux && system

package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// In these tests one pod attacks a resource of the daemon, and others must not lose a lookup.

// memoryLimit is the limit in the manifest, in bytes.
const memoryLimit = 192 << 20

// startIn starts an intercepting daemon in a group with memoryLimit.
func (n *node) startIn(group *testenv.MemoryGroup, more ...string) (d *daemon) {
	n.t.Helper()
	n.env = append(n.env, fmt.Sprint("GOMEMLIMIT=", memoryLimit-kernelShare))
	confinement{Exe: n.exe, Procs: group.Procs()}.on(n.t, n, func() { d = n.start("a", append(intercepting(n), more...)...) })
	return d
}

// bystanders sends misses from n.pod and the host, over UDP and TCP. wait fails the test if one is lost.
func (n *node) bystanders(length time.Duration) (wait func()) {
	n.t.Helper()
	const rate = 20
	done := drive(n.t, streamsOver(n.clientPaths(), uncachedLoad(clusterIP4, rate, rate*int(length.Seconds()))))
	return func() {
		n.t.Helper()
		if failed := done(); failed > 0 {
			n.t.Errorf("other clients lost %d lookups", failed)
		}
	}
}

// TestHalfClosedConnections has a pod request large answers, half-close and never read. The kernel
// must not keep those answers for connections that no longer count against the pod's share.
func TestHalfClosedConnections(t *testing.T) {
	testenv.RequireSpeed(t)
	group := testenv.NewMemoryGroup(t, memoryLimit)
	n := newNode(t)
	for _, pod := range n.dns {
		pod.Server.SetZones(largeZone(t), testbed.ClusterZone(), testbed.ExternalZone())
	}
	attacker := n.addPod("evil/attacker")
	defer n.startIn(group).stop()
	const name = "n900.large.example."
	must(t, n.query(attacker.Namespace, "tcp", clusterIP4, name))
	// The attacker's bypassed connections end here, which spares the DNS pods. It drops the answers
	// instead of closing its window, so that they fit into the listener's send buffer.
	nft(t, n.Node.Namespace, fmt.Sprintf("table ip spare { chain c { type filter hook forward priority 0; ip saddr %v reject with tcp reset; }; }", attacker.IP4))
	nft(t, attacker.Namespace, "table ip deaf { chain c { type filter hook input priority 0; meta length > 500 drop; }; }")

	marks, wait, query := watch(t, group), n.bystanders(4*time.Second), pipeline(t, name, dns.TypeA, 1)
	for i, start := 0, time.Now(); i < 8000 && time.Since(start) < 4*time.Second; i++ {
		after(start, time.Duration(i)*time.Second/2000)
		c, err := attacker.Dial(t.Context(), "tcp", clusterIP4.String())
		if errors.Is(err, syscall.ECONNREFUSED) {
			continue
		}
		must(t, err)
		t.Cleanup(func() { _ = c.Close() })
		_, _ = c.Write(query) // the attacker may be reset
		_ = c.(*net.TCPConn).CloseWrite()
	}
	wait()
	marks.end()
	t.Log(marks)
	if marks.sockets < 1<<20 || marks.sockets > kernelShare/3 {
		t.Errorf("sockets held %.1f MiB, want 1 to %v", mib(marks.sockets), mib(kernelShare/3))
	}
}

// TestConnectionFlood has a pod open more connections than the listener and its accept queue hold,
// before the daemon can react. Each must be answered, by the listener or by kube-dns.
func TestConnectionFlood(t *testing.T) {
	testenv.RequireSpeed(t)
	n := newNode(t)
	must(t, n.Node.Sysctl("net.core.somaxconn", "1024"))
	flooder, neighbour := clientPath{n.addPod("evil/attacker").Namespace, "tcp"}, clientPath{n.pod.Namespace, "tcp"}
	d := n.start("a", intercepting(n)...)
	defer d.stop()
	if !n.served(flooder, clusterIP4) || !n.served(neighbour, clusterIP4) {
		t.Fatal("the pods are not intercepted")
	}
	d.signal(syscall.SIGSTOP)
	resume := time.AfterFunc(400*time.Millisecond, func() { _ = d.proc.Signal(syscall.SIGCONT) }) // too short for a hang
	var conns []*dns.Conn
	for _, p := range append(slices.Repeat([]clientPath{flooder}, 1500), neighbour) {
		c := p.dial(t, clusterIP4)
		_ = c.WriteMsg(new(dns.Msg).SetQuestion(cachedName, dns.TypeA)) // the read fails too
		conns = append(conns, c)
	}
	resume.Reset(0)
	failed, deadline := 0, time.Now().Add(eventually)
	for _, c := range conns {
		must(t, c.SetDeadline(deadline))
		if _, err := c.ReadMsg(); err != nil {
			failed++
		}
	}
	if failed > 0 {
		t.Errorf("%d of %d connections got no answer", failed, len(conns))
	}
}

// TestCompressedAnswers has pods query a server whose answers expand to megabytes. Another pod's
// large answers must not wait behind all of them.
func TestCompressedAnswers(t *testing.T) {
	testenv.RequireSpeed(t)
	group := testenv.NewMemoryGroup(t, memoryLimit)
	n := newNode(t)
	for _, pod := range n.dns {
		pod.Server.SetZones(largeZone(t), testbed.ClusterZone(), testbed.ExternalZone())
	}
	var attacks []*stream
	for name, rate := range map[string]int{"dense": 300, "dense-huge": 100} {
		attacks = append(attacks, &stream{name: name, ns: n.addPod("evil/" + name).Namespace, load: testbed.Load{
			Server: clusterIP4, Rate: rate, Queries: 4 * rate, Sockets: 4, Names: []string{name + "." + hostileZone}, Unique: true, Timeout: time.Second,
		}})
	}
	h := n.addHostile()
	defer n.startIn(group, h.upstreams()).stop()
	marks, attacked, wait := watch(t, group), drive(t, attacks), n.bystanders(4*time.Second)
	time.Sleep(2 * time.Second)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
	defer cancel()
	if m, err := testbed.Query(ctx, n.pod.Namespace, "tcp", clusterIP4, "n900.large.example.", dns.TypeA); err != nil || len(m.Answer) != 900 {
		t.Errorf("a large answer beside the attack is incomplete or missing: %v", err)
	}
	attacked()
	wait()
	marks.end()
	t.Log(marks)
	if kills, err := group.Kills(); err != nil || kills > 0 || h.received.Load() < 500 {
		t.Errorf("%d OOM kills (%v) after %d hostile queries, want none after at least 500", kills, err, h.received.Load())
	}
}

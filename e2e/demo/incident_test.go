//go:build linux && system

package main

import (
	"bytes"
	"context"
	"errors"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

const (
	// replyTimeout bounds every wait for something that must happen.
	replyTimeout = time.Minute
	// noReplyTimeout is for queries that need not be answered.
	noReplyTimeout = 300 * time.Millisecond
)

// pinnedClient sends one query at a time from a single UDP socket on one of the demo's nodes.
type pinnedClient struct {
	result
	t      *testing.T
	socket *testbed.PinnedSocket
	seq    int
}

// newPinnedClient creates a node, on which dnsguard runs unless settings is empty.
func newPinnedClient(t *testing.T, exe, settings string) *pinnedClient {
	t.Helper()
	n, err := newNode(t.Context(), exe, settings)
	testenv.Must(t, err)
	t.Cleanup(func() {
		if t.Failed() && n.daemon != nil {
			t.Logf("dnsguard's log:\n%s", n.daemon.Log)
		}
		testenv.Must(t, n.close())
	})
	if settings != "" {
		testenv.Must(t, n.start(t.Context()))
	}
	return dialPinned(t, n)
}

func dialPinned(t *testing.T, n *node) *pinnedClient {
	t.Helper()
	conn, err := n.client.Dial(t.Context(), "udp", n.nameserver.String())
	testenv.Must(t, err)
	socket := testbed.NewPinnedSocket(conn)
	t.Cleanup(func() { testenv.Must(t, socket.Close()) })
	local := conn.LocalAddr().(*net.UDPAddr).AddrPort()
	return &pinnedClient{result: result{node: n, client: local}, t: t, socket: socket}
}

// resolves queries the next name of a series, and reports whether an address arrived in time.
func (c *pinnedClient) resolves(name func(seq int) string, timeout time.Duration) bool {
	c.t.Helper()
	c.seq++
	query := new(dns.Msg).SetQuestion(name(c.seq), dns.TypeA)
	query.Id = uint16(c.seq)
	packed, err := query.Pack()
	testenv.Must(c.t, err)
	ctx, cancel := context.WithTimeout(c.t.Context(), timeout)
	defer cancel()
	packed, err = c.socket.Exchange(ctx, packed)
	var reply dns.Msg
	if err != nil || reply.Unpack(packed) != nil || len(reply.Answer) == 0 {
		return false
	}
	c.observe(testbed.Outcome{Name: name(c.seq)})
	return true
}

func (c *pinnedClient) mustResolve(name func(seq int) string) {
	c.t.Helper()
	if !c.resolves(name, replyTimeout) {
		c.t.Fatalf("no address for %s", name(c.seq))
	}
}

// cached looks up the four Services, and reports whether the DNS pods received no query meanwhile.
func (c *pinnedClient) cached() bool {
	c.t.Helper()
	before := c.node.received()
	for range 4 {
		c.mustResolve(serviceName)
	}
	return c.node.received() == before
}

func (c *pinnedClient) loseServingPod() *testbed.DNSPod {
	c.t.Helper()
	c.mustResolve(uncachedName)
	pod, err := c.hangServingPod(c.t.Context())
	testenv.Must(c.t, err)
	return pod
}

// awaitProbes waits until the guard has probed each DNS pod. It trusts only the probes of pods that
// have answered one.
func (c *pinnedClient) awaitProbes() {
	c.t.Helper()
	eventually(c.t, "each DNS pod has been probed", func() bool {
		return !slices.ContainsFunc(c.node.dns, func(d *testbed.DNSPod) bool { return len(d.Server.Counts()) == 0 })
	})
}

func (c *pinnedClient) expectConntrack(want string) {
	c.t.Helper()
	if got := c.conntrack().text; got != want {
		c.t.Errorf("the client's conntrack entry is %q, want %q", got, want)
	}
}

func eventually(t *testing.T, what string, ok func() bool) {
	t.Helper()
	for deadline := time.Now().Add(replyTimeout); !ok(); time.Sleep(50 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("timed out waiting until %s", what)
		}
	}
}

// TestIncident checks the claims of the main scenario with the demo's nodes, names and faults.
// Where the demo follows a clock, the test waits for the state.
func TestIncident(t *testing.T) {
	testenv.Require(t)
	exe := daemonBinary(t)
	t.Run("without dnsguard", func(t *testing.T) {
		c := newPinnedClient(t, exe, "")
		pod := c.loseServingPod()
		if c.resolves(uncachedName, noReplyTimeout) {
			t.Error("the client has left the hung pod")
		}
		c.expectConntrack("to the hung pod")

		testenv.Must(t, c.node.remove(pod))
		c.mustResolve(uncachedName)
		c.expectConntrack("to the live pod")
	})
	t.Run("guard only", func(t *testing.T) {
		c := newPinnedClient(t, exe, testbed.GuardOnly)
		c.awaitProbes()
		c.loseServingPod()
		eventually(t, "the client recovers", func() bool { return c.resolves(uncachedName, noReplyTimeout) })
		c.expectConntrack("to the live pod")

		c.mustResolve(serviceName)
		testenv.Must(t, hangAllPods(t.Context(), &c.result))
		if c.resolves(serviceName, noReplyTimeout) {
			t.Error("a query was answered while all pods hang")
		}
	})
	t.Run("dnsguard", func(t *testing.T) {
		c := newPinnedClient(t, exe, "intercept: {mode: cluster-ip, heartbeatTimeout: 30s}\n")
		eventually(t, "the cache answers", c.cached)
		c.loseServingPod()
		for range 4 {
			c.mustResolve(uncachedName)
		}
		c.expectStaleAnswer()
	})
}

func (c *pinnedClient) expectStaleAnswer() {
	c.t.Helper()
	eventually(c.t, "the cache answers", c.cached)
	testenv.Must(c.t, hangAllPods(c.t.Context(), &c.result))
	expiry := time.Now().Add(clusterTTL)
	eventually(c.t, "a stale answer arrives", func() bool {
		expired := time.Now().After(expiry)
		return c.resolves(serviceName, queryTimeout) && expired
	})
}

// TestSmoke runs the daemon once in `make test`, without any privileges.
func TestSmoke(t *testing.T) {
	var all nodes
	t.Cleanup(func() { testenv.Must(t, all.close()) })
	testenv.Must(t, all.startOnLoopback(t.Context(), daemonBinary(t)))
	c := dialPinned(t, all[full])
	ctx, cancel := context.WithTimeout(t.Context(), replyTimeout)
	defer cancel()
	testenv.Must(t, walkSearchList(ctx, &c.result, 0))
	testenv.Must(t, retryOverTCP(ctx, &c.result, 0))
	c.expectStaleAnswer()
}

// Each user gets the right steps, up to the summary. The demo's claims depend on the host's speed,
// so only the long suite checks its exit code.
func TestUsers(t *testing.T) {
	dir := install(t)
	for name, u := range users() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			u.runDemo(t, dir)
		})
	}
}

// cancelOn cancels a context when text is written to it.
type cancelOn struct {
	text   string
	cancel context.CancelFunc
}

func (c cancelOn) Write(b []byte) (int, error) {
	if bytes.Contains(b, []byte(c.text)) {
		c.cancel()
	}
	return len(b), nil
}

// An interrupted scenario leaves nothing behind.
func TestInterrupt(t *testing.T) {
	testenv.Require(t)
	exe := daemonBinary(t)
	for scenario, text := range map[string]string{"incident": "  1 s", "hang": "longest gap"} {
		t.Run(scenario, func(t *testing.T) {
			testenv.CheckLeaks(t)
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			if err := run(ctx, cancelOn{text, cancel}, exe, scenario, withEBPF); !errors.Is(err, context.Canceled) {
				t.Errorf("got %v, want context.Canceled", err)
			}
		})
	}
}

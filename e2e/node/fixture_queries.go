//go:build linux

package node

import (
	"context"
	"fmt"
	"net"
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

// pollTimeout is how long to wait for an answer that need not come. It exceeds the daemon's stale
// timer.
const pollTimeout = 2 * time.Second

// query sends one A query from a new socket. It returns an error unless the answer is positive.
func (n *node) query(from *testbed.Namespace, network string, server netip.AddrPort, name string) error {
	return clientPath{from, network}.query(server, name, clientTimeout)
}

// answers is like query, but gives up after pollTimeout. A slow host can make it false, so use it
// only in await, or where there must be no answer.
func (n *node) answers(from *testbed.Namespace, network string, server netip.AddrPort, name string) bool {
	return clientPath{from, network}.query(server, name, pollTimeout) == nil
}

// tryQuery returns the response to one query, or nil if there is none. Calls may run concurrently.
func (n *node) tryQuery(
	from *testbed.Pod, network string, server netip.AddrPort, name string, qtype uint16, timeout time.Duration,
) *dns.Msg {
	ctx, cancel := context.WithTimeout(n.t.Context(), timeout)
	defer cancel()
	m, err := testbed.Query(ctx, from.Namespace, network, server, name, qtype)
	if err != nil {
		return nil
	}
	return m
}

// isFailure reports whether a result of tryQuery says nothing about the name.
func isFailure(m *dns.Msg) bool { return m == nil || m.Rcode == dns.RcodeServerFailure }

// answerTime is clientTimeout for a query that may have to wait for the daemon's upstream timeout
// of 5 s.
const answerTime = clientTimeout + 2*time.Second

// reply sends a query from n.pod and returns the response, with any rcode.
func (n *node) reply(network string, server netip.AddrPort, name string, qtype uint16) *dns.Msg {
	n.t.Helper()
	ctx, cancel := context.WithTimeout(n.t.Context(), answerTime)
	defer cancel()
	m, err := testbed.Query(ctx, n.pod.Namespace, network, server, name, qtype)
	if err != nil {
		n.t.Fatalf("no answer to %s: %v", name, err)
	}
	return m
}

// extendedError returns the code of an answer's extended error, or -1.
func extendedError(m *dns.Msg) int {
	if opt := m.IsEdns0(); opt != nil {
		for _, o := range opt.Option {
			if ede, ok := o.(*dns.EDNS0_EDE); ok {
				return int(ede.InfoCode)
			}
		}
	}
	return -1
}

// resolveA sends one A query from n.pod. It returns the sorted addresses, or else the rcode, and
// the largest TTL in the response.
func (n *node) resolveA(server netip.AddrPort, name string) (result string, ttl uint32) {
	n.t.Helper()
	ctx, cancel := context.WithTimeout(n.t.Context(), eventually)
	defer cancel()
	reply, err := testbed.Query(ctx, n.pod.Namespace, "udp", server, name, dns.TypeA)
	must(n.t, err)
	var addrs []string
	for _, rr := range slices.Concat(reply.Answer, reply.Ns) {
		ttl = max(ttl, rr.Header().Ttl)
		if a, ok := rr.(*dns.A); ok {
			addrs = append(addrs, a.A.String())
		}
	}
	if addrs == nil {
		return dns.RcodeToString[reply.Rcode], ttl
	}
	slices.Sort(addrs)
	return strings.Join(addrs, " "), ttl
}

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

// coreDNSReturns reports whether every CoreDNS pod returns want. Queries to a pod's own address are
// not intercepted.
func (n *node) coreDNSReturns(name, want string) bool {
	return !slices.ContainsFunc(n.dns, func(d *testbed.DNSPod) bool {
		got, _ := n.resolveA(netip.AddrPortFrom(d.IP4, 53), name)
		return got != want
	})
}

// clientPath is one of the ways in which a query reaches dnsguard.
type clientPath struct {
	ns      *testbed.Namespace
	network string
}

func (p clientPath) String() string { return fmt.Sprint(p.ns, "/", p.network) }

// clientPaths returns UDP and TCP, from n.pod and from the host network.
func (n *node) clientPaths() []clientPath {
	pod := n.pod.Namespace
	host := n.Node.Namespace
	return []clientPath{{pod, "udp"}, {pod, "tcp"}, {host, "udp"}, {host, "tcp"}}
}

func (p clientPath) query(server netip.AddrPort, name string, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	reply, err := testbed.Query(ctx, p.ns, p.network, server, name, dns.TypeA)
	if err != nil {
		return err
	}
	if reply.Rcode != dns.RcodeSuccess || len(reply.Answer) == 0 {
		return fmt.Errorf("answer to %s: %v", name, reply)
	}
	return nil
}

// resolve sends one A query and returns the last address of the answer, the rcode, or the error.
func (p clientPath) resolve(server netip.AddrPort, name string) string {
	ctx, cancel := context.WithTimeout(context.Background(), clientTimeout)
	defer cancel()
	m, err := testbed.Query(ctx, p.ns, p.network, server, name, dns.TypeA)
	switch {
	case err != nil:
		return err.Error()
	case len(m.Answer) == 0:
		return dns.RcodeToString[m.Rcode]
	}
	return dns.Field(m.Answer[len(m.Answer)-1], 1)
}

// expect checks the result of resolve.
func (p clientPath) expect(t *testing.T, server netip.AddrPort, name, want string) {
	t.Helper()
	if got := p.resolve(server, name); got != want {
		t.Errorf("%v to %v: %s = %s, want %s", p, server, name, got, want)
	}
}

// dial returns a socket that stays open until the test ends.
func (p clientPath) dial(t *testing.T, server netip.AddrPort) *dns.Conn {
	t.Helper()
	c, err := p.ns.Dial(t.Context(), p.network, server.String())
	must(t, err)
	t.Cleanup(func() { _ = c.Close() })
	return &dns.Conn{Conn: c}
}

// queryOn sends a query for cachedName on an open socket, and waits for the response.
func queryOn(c *dns.Conn, timeout time.Duration) (*dns.Msg, error) {
	client := dns.Client{Timeout: timeout}
	reply, _, err := client.ExchangeWithConn(new(dns.Msg).SetQuestion(cachedName, dns.TypeA), c)
	return reply, err
}

// answersOn returns the number of records in the answer to an A query that allows 4,096 bytes.
func answersOn(t *testing.T, c *dns.Conn, name string) int {
	t.Helper()
	client := dns.Client{Timeout: clientTimeout}
	r, _, err := client.ExchangeWithConn(new(dns.Msg).SetQuestion(name, dns.TypeA).SetEdns0(4096, false), c)
	must(t, err)
	return len(r.Answer)
}

// dialFrom opens a TCP connection from an address, with a small receive buffer.
func dialFrom(ctx context.Context, pod *testbed.Pod, from netip.Addr, to netip.AddrPort) (conn net.Conn, err error) {
	err = pod.Do(func() error {
		d := net.Dialer{Timeout: clientTimeout}
		if from.IsValid() {
			d.LocalAddr = &net.TCPAddr{IP: from.AsSlice()}
		}
		var err error
		conn, err = d.DialContext(ctx, "tcp", to.String())
		if err != nil {
			return err
		}
		return conn.(*net.TCPConn).SetReadBuffer(4096)
	})
	return conn, err
}

// pipeline returns n length-prefixed queries for a name.
func pipeline(t *testing.T, name string, qtype uint16, n int) []byte {
	t.Helper()
	query, err := new(dns.Msg).SetQuestion(name, qtype).Pack()
	if err != nil {
		t.Fatal(err)
	}
	return slices.Repeat(testbed.Frame(query), n)
}

// pinned is a client with a fixed source port, and the endpoint that it first reached.
type pinned struct {
	*testbed.PinnedClient
	endpoint netip.Addr
	answered atomic.Int64
}

// pinnedClients is a set of clients in one pod, at least one per DNS pod.
type pinnedClients struct {
	n       *node
	clients []*pinned
	stop    context.CancelFunc
	running sync.WaitGroup
}

// pinnedClients starts clients that query cachedName every 20 ms.
func (n *node) pinnedClients() *pinnedClients {
	n.t.Helper()
	ctx, cancel := context.WithCancel(n.t.Context())
	c := &pinnedClients{n: n, stop: cancel}
	n.t.Cleanup(c.end)

	// kube-proxy chooses at random, so add clients until each DNS pod has one.
	const (
		minClients = 4
		maxClients = 40
	)
	seen := map[netip.Addr]int{}
	for len(seen) < len(n.dns) || len(c.clients) < minClients {
		number := len(c.clients)
		if number > maxClients {
			n.t.Fatalf("all of %d flows lead to the same DNS pod", number)
		}
		p := new(pinned)
		client, err := testbed.NewPinnedClient(n.t.Context(), n.pod.Namespace, testbed.ClientConfig{
			Server:   clusterIP4,
			Interval: 20 * time.Millisecond,
			Timeout:  time.Second,
			Name:     func(int) string { return cachedName },
			Observe: func(o testbed.Outcome) {
				if o.Err == nil {
					p.answered.Add(1)
				}
			},
		})
		if err != nil {
			n.t.Fatal(err)
		}
		p.PinnedClient = client
		c.clients = append(c.clients, p)
		c.running.Go(func() { p.Run(ctx) })
		await(n.t, "a flow of the client", func() bool {
			f, ok, err := n.Node.FlowOf(p.Local, clusterIP4)
			if err != nil {
				n.t.Fatal(err)
			}
			p.endpoint = f.Endpoint.Addr()
			return ok
		})
		seen[p.endpoint]++
	}
	return c
}

// end stops the clients and waits for their queries. It is idempotent.
func (c *pinnedClients) end() {
	c.stop()
	c.running.Wait()
	for _, p := range c.clients {
		_ = p.Close() // may be closed already
	}
}

// at returns the clients that were first sent to the DNS pod.
func (c *pinnedClients) at(d *testbed.DNSPod) []*pinned {
	var out []*pinned
	for _, p := range c.clients {
		if p.endpoint == d.IP4 {
			out = append(out, p)
		}
	}
	return out
}

// sendFrom sends a UDP query from any IPv4 address, without waiting for the response.
func (n *node) sendFrom(pod *testbed.Pod, source netip.Addr, name string) {
	n.t.Helper()
	query, err := new(dns.Msg).SetQuestion(name, dns.TypeA).Pack()
	must(n.t, err)
	config := net.ListenConfig{Control: setTransparent}
	must(n.t, pod.Do(func() error {
		conn, err := config.ListenPacket(n.t.Context(), "udp4", netip.AddrPortFrom(source, 0).String())
		if err != nil {
			return err
		}
		defer conn.Close()
		_, err = conn.WriteTo(query, net.UDPAddrFromAddrPort(clusterIP4))
		return err
	}))
}

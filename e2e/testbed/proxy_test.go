//go:build linux

package testbed_test

import (
	"errors"
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/google/nftables"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// shares sends queries from new ports and returns how many each pod received.
func shares(
	t *testing.T, from *testbed.Namespace, network string, server netip.AddrPort, queries int, pods []*testbed.DNSPod,
) []int {
	t.Helper()
	before := make([]int, len(pods))
	for i, p := range pods {
		udp, tcp := p.Server.Total()
		before[i] = udp + tcp
	}
	for range queries {
		mustQuery(t, from, network, server, echo)
	}
	got := make([]int, len(pods))
	for i, p := range pods {
		udp, tcp := p.Server.Total()
		got[i] = udp + tcp - before[i]
	}
	return got
}

// New ports are spread at random. With 64 queries over two endpoints, fewer
// than 8 for one of them happen once in 10^9 runs (binomial).
func TestServiceSplits(t *testing.T) {
	testenv.CheckLeaks(t)
	l := testenv.New(t)
	pods := testenv.AddDNS(t, l, "dns-a", "dns-b")
	client := testenv.AddPod(t, l, "client")
	const queries, least = 64, 8
	eachFamily(t, l, func(t *testing.T, is4 bool) {
		for _, from := range []*testbed.Namespace{client.Namespace, l.Node.Namespace} {
			for _, network := range []string{"udp", "tcp"} {
				got := shares(t, from, network, l.DNS.Addr(is4), queries, pods)
				if got[0]+got[1] != queries || min(got[0], got[1]) < least {
					t.Errorf("from %v over %s: %v of %d", from, network, got, queries)
				}
			}
		}
	})
}

func TestSetEndpoints(t *testing.T) {
	testenv.CheckLeaks(t)
	l := testenv.New(t)
	pods := testenv.AddDNS(t, l, "dns-a", "dns-b")
	const queries = 20
	clients := 0
	newClient := func() *testbed.Pod { // has no conntrack entries from earlier rules
		clients++
		return testenv.AddPod(t, l, fmt.Sprintf("client-%d", clients))
	}
	wantAll := func(t *testing.T, is4 bool, pod int) {
		t.Helper()
		got := shares(t, newClient().Namespace, "udp", l.DNS.Addr(is4), queries, pods)
		if got[pod] != queries {
			t.Errorf("%v of %d, want all at %s", got, queries, pods[pod].Name)
		}
	}
	eachFamily(t, l, func(t *testing.T, is4 bool) {
		set := func(pods ...*testbed.DNSPod) {
			t.Helper()
			if err := l.DNS.SetEndpoints(testbed.Endpoints(pods...)...); err != nil {
				t.Fatal(err)
			}
		}
		set(pods[1])
		wantAll(t, is4, 1)

		l.Node.Proxy.Hold()
		set(pods[0])
		wantAll(t, is4, 1)
		if err := l.Node.Proxy.Release(); err != nil {
			t.Fatal(err)
		}
		wantAll(t, is4, 0)

		set()
		for _, from := range []*testbed.Namespace{newClient().Namespace, l.Node.Namespace} {
			for _, network := range []string{"udp", "tcp"} {
				_, err := queryA(t, from, network, l.DNS.Addr(is4), echo, longTimeout)
				// A local sender sees either EPERM or the ICMP error.
				if err == nil || errors.Is(err, testbed.ErrTimeout) {
					t.Errorf("from %v over %s without endpoints: %v, want a rejection", from, network, err)
				}
			}
		}
		set(pods...)
	})
}

// Several Services live in one table, and each goes to its own endpoints.
func TestServicesAreIndependent(t *testing.T) {
	testenv.CheckLeaks(t)
	l := testenv.New(t)
	pods := testenv.AddDNS(t, l, "dns-a", "dns-b")
	client := testenv.AddPod(t, l, "client")
	second := netip.MustParseAddrPort("10.96.0.11:5353")
	s, err := l.Node.Proxy.AddService("other", second)
	if err != nil {
		t.Fatal(err)
	}
	if err := s.SetEndpoints(testbed.Endpoints(pods[1])...); err != nil {
		t.Fatal(err)
	}
	if err := l.DNS.SetEndpoints(testbed.Endpoints(pods[0])...); err != nil {
		t.Fatal(err)
	}
	const queries = 10
	for i, server := range []netip.AddrPort{l.DNS.Addr(true), second} {
		if got := shares(t, client.Namespace, "udp", server, queries, pods); got[i] != queries {
			t.Errorf("%v: %v of %d", server, got, queries)
		}
	}
}

// The table has the name of kube-proxy's own, in both families, once.
func TestTableName(t *testing.T) {
	testenv.CheckLeaks(t)
	l := testenv.New(t)
	testenv.AddDNS(t, l, "dns-a")
	err := l.Node.Do(func() error {
		conn, err := nftables.New()
		if err != nil {
			return err
		}
		tables, err := conn.ListTables()
		if err != nil {
			return err
		}
		got := make(map[nftables.TableFamily]string)
		for _, table := range tables {
			got[table.Family] += table.Name
		}
		if got[nftables.TableFamilyIPv4] != "kube-proxy" || l.IPv6 && got[nftables.TableFamilyIPv6] != "kube-proxy" {
			t.Errorf("tables %v", got)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

// A socket stays on its endpoint, even a dead and removed one, until its conntrack
// entry is deleted.
func TestPinnedFlow(t *testing.T) {
	testenv.CheckLeaks(t)
	l := testenv.New(t)
	pods := testenv.AddDNS(t, l, "dns-a", "dns-b")
	client := testenv.AddPod(t, l, "client")
	eachFamily(t, l, func(t *testing.T, is4 bool) {
		conn, err := client.Dial(t.Context(), "udp", l.DNS.Addr(is4).String())
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = conn.Close() }()
		flow := func() testbed.Flow {
			t.Helper()
			f, ok, err := l.Node.FlowOf(addrPort(conn.LocalAddr()), l.DNS.Addr(is4))
			if err != nil || !ok {
				t.Fatalf("no flow: %v", err)
			}
			return f
		}
		queryOn(t, conn, longTimeout)
		first := flow()
		if !first.Replied || first.Timeout <= 0 || first.Timeout > 30*time.Second {
			t.Errorf("first flow %+v", first)
		}

		// A rule change alone does not move the flow: the other pod is the only
		// endpoint now, and gets nothing.
		serving, other := pods[0], pods[1]
		if endpoint(serving.Pod, is4) != first.Endpoint {
			serving, other = other, serving
		}
		if err := l.DNS.SetEndpoints(testbed.Endpoints(other)...); err != nil {
			t.Fatal(err)
		}
		before, _ := other.Server.Total()
		queryOn(t, conn, longTimeout)
		if got, _ := other.Server.Total(); got != before {
			t.Error("the flow has moved to the new endpoint by itself")
		}

		// The endpoint becomes unresponsive. It is not killed, because the other family's
		// subtest needs it.
		if err := serving.Server.SetFaults(testbed.Faults{BlockUDP: true}); err != nil {
			t.Fatal(err)
		}
		for range 2 {
			if err := tryOn(conn, shortTimeout); !errors.Is(err, testbed.ErrTimeout) {
				t.Errorf("pinned query: %v, want ErrTimeout", err)
			}
		}
		mustQuery(t, client.Namespace, "udp", l.DNS.Addr(is4), echo) // a new port is fine
		if f := flow(); f.Endpoint != first.Endpoint {
			t.Errorf("flow moved to %v", f.Endpoint)
		}

		if err := l.Node.DeleteFlow(flow()); err != nil {
			t.Fatal(err)
		}
		queryOn(t, conn, longTimeout)
		if f := flow(); f.Endpoint != endpoint(other.Pod, is4) {
			t.Errorf("after the deletion the flow leads to %v, want %s", f.Endpoint, other.Name)
		}
		if err := serving.Server.SetFaults(testbed.Faults{}); err != nil {
			t.Fatal(err)
		}
		if err := l.DNS.SetEndpoints(testbed.Endpoints(pods...)...); err != nil {
			t.Fatal(err)
		}
	})
}

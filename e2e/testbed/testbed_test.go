//go:build linux

package testbed_test

import (
	"context"
	"errors"
	"net/netip"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

const (
	echo = "echo.default.svc.cluster.local"
	// longTimeout is for queries that must be answered.
	longTimeout = 30 * time.Second
	// shortTimeout is for queries that must time out.
	shortTimeout = 100 * time.Millisecond
)

// cancelWhen returns a context that is canceled as soon as ok returns true. It expires after
// longTimeout.
func cancelWhen(t *testing.T, ok func() bool) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), longTimeout)
	go func() {
		defer cancel()
		for ctx.Err() == nil && !ok() {
			time.Sleep(time.Millisecond)
		}
	}()
	return ctx
}

// queryA sends one A query.
func queryA(
	t *testing.T, ns *testbed.Namespace, network string, server netip.AddrPort, name string, timeout time.Duration,
) (*dns.Msg, error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	return testbed.Query(ctx, ns, network, server, name, dns.TypeA)
}

// mustQuery fails the test unless it gets a positive answer.
func mustQuery(t *testing.T, ns *testbed.Namespace, network string, server netip.AddrPort, name string) *dns.Msg {
	t.Helper()
	m, err := queryA(t, ns, network, server, name, longTimeout)
	if err != nil {
		t.Fatal(err)
	}
	if m.Rcode != dns.RcodeSuccess || len(m.Answer) == 0 {
		t.Fatalf("answer to %s:\n%v", name, m)
	}
	return m
}

// eachFamily runs a subtest for each IP family of the testbed.
func eachFamily(t *testing.T, l *testbed.Testbed, f func(t *testing.T, is4 bool)) {
	t.Helper()
	t.Run("ipv4", func(t *testing.T) { f(t, true) })
	if l.IPv6 {
		t.Run("ipv6", func(t *testing.T) { f(t, false) })
	}
}

// endpoint returns the pod's port 53 in a family.
func endpoint(p *testbed.Pod, is4 bool) netip.AddrPort {
	for _, e := range p.Endpoints() {
		if e.Addr().Is4() == is4 {
			return e
		}
	}
	return netip.AddrPort{}
}

// A DNS pod is reachable from pods and the host, over both transports and families,
// directly and through the Service.
func TestReach(t *testing.T) {
	testenv.CheckLeaks(t)
	l := testenv.New(t)
	dnsPod := testenv.AddDNS(t, l, "dns-a")[0]
	client := testenv.AddPod(t, l, "client")
	eachFamily(t, l, func(t *testing.T, is4 bool) {
		for _, from := range []*testbed.Namespace{client.Namespace, l.Node.Namespace} {
			for _, network := range []string{"udp", "tcp"} {
				for _, server := range []netip.AddrPort{endpoint(dnsPod.Pod, is4), l.DNS.Addr(is4)} {
					mustQuery(t, from, network, server, echo)
				}
			}
		}
	})
}

// A pod reaches a listening address that the node has on its loopback device.
func TestNodeAddress(t *testing.T) {
	testenv.CheckLeaks(t)
	l := testenv.New(t)
	client := testenv.AddPod(t, l, "client")
	addrs := []netip.Addr{netip.MustParseAddr("169.254.20.10")}
	if l.IPv6 {
		addrs = append(addrs, netip.MustParseAddr("fd53:dd:20::10"))
	}
	for _, addr := range addrs {
		if err := l.Node.AddAddress(addr); err != nil {
			t.Fatal(err)
		}
		server := netip.AddrPortFrom(addr, 53)
		s, err := testbed.NewDNSServer(t.Context(), l.Node.Namespace, []*testbed.Zone{testbed.ClusterZone()}, server)
		if err != nil {
			t.Fatal(err)
		}
		mustQuery(t, client.Namespace, "udp", server, echo)
		mustQuery(t, client.Namespace, "tcp", server, echo)
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
	}
}

// A crashed server refuses queries, but queries to a removed pod time out.
func TestCrashRefusesAndKillTimesOut(t *testing.T) {
	testenv.CheckLeaks(t)
	l := testenv.New(t)
	pods := testenv.AddDNS(t, l, "dns-a", "dns-b")
	client := testenv.AddPod(t, l, "client")
	if err := pods[0].Server.Close(); err != nil {
		t.Fatal(err)
	}
	if err := pods[1].Kill(); err != nil {
		t.Fatal(err)
	}
	eachFamily(t, l, func(t *testing.T, is4 bool) {
		for _, from := range []*testbed.Namespace{client.Namespace, l.Node.Namespace} {
			for _, network := range []string{"udp", "tcp"} {
				if _, err := queryA(t, from, network, endpoint(pods[0].Pod, is4), echo, longTimeout); !errors.Is(err, testbed.ErrRefused) {
					t.Errorf("%v over %s, dead process: %v, want ErrRefused", from, network, err)
				}
				if _, err := queryA(t, from, network, endpoint(pods[1].Pod, is4), echo, shortTimeout); !errors.Is(err, testbed.ErrTimeout) {
					t.Errorf("%v over %s, dead pod: %v, want ErrTimeout", from, network, err)
				}
			}
		}
	})
}

// The gateway drops packets without sending any ICMP error.
func TestGatewayDrops(t *testing.T) {
	testenv.CheckLeaks(t)
	l := testenv.New(t)
	client := testenv.AddPod(t, l, "client")
	servers := []string{"192.0.2.1:53"}
	if l.IPv6 {
		servers = append(servers, "[2001:db8::1]:53")
	}
	// From the node too: the gateway has no route to a pod to send an error on.
	for _, from := range []*testbed.Namespace{client.Namespace, l.Node.Namespace} {
		for _, server := range servers {
			if _, err := queryA(t, from, "udp", netip.MustParseAddrPort(server), echo, shortTimeout); !errors.Is(err, testbed.ErrTimeout) {
				t.Errorf("from %v, %s: %v, want ErrTimeout", from, server, err)
			}
		}
	}
	err := l.Gateway.Do(func() error {
		v4, err := os.ReadFile("/proc/thread-self/net/snmp")
		if err != nil {
			return err
		}
		var icmp [][]string // a line of names, a line of values
		for line := range strings.Lines(string(v4)) {
			if strings.HasPrefix(line, "Icmp: ") {
				icmp = append(icmp, strings.Fields(line))
			}
		}
		if i := slices.Index(icmp[0], "OutDestUnreachs"); i < 0 || icmp[1][i] != "0" {
			t.Errorf("IPv4: %v", icmp)
		}
		v6, err := os.ReadFile("/proc/thread-self/net/snmp6")
		if l.IPv6 && (err != nil || !regexp.MustCompile(`(?m)^Icmp6OutDestUnreachs\s+0$`).Match(v6)) {
			t.Errorf("IPv6: %s (%v)", v6, err)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

func TestRemotePod(t *testing.T) {
	testenv.CheckLeaks(t)
	l := testenv.New(t)
	remote, err := l.AddRemotePod("remote")
	testenv.Must(t, err)
	pods := testenv.AddDNS(t, l, "running", "removed")
	testenv.Must(t, pods[1].Kill())
	eachFamily(t, l, func(t *testing.T, is4 bool) {
		mustQuery(t, remote.Namespace, "udp", endpoint(pods[0].Pod, is4), echo)
		// A routing loop would fail the connection with an ICMP error.
		if _, err := queryA(t, l.Node.Namespace, "tcp", endpoint(pods[1].Pod, is4), echo, shortTimeout); !errors.Is(err, testbed.ErrTimeout) {
			t.Errorf("removed pod: %v, want ErrTimeout", err)
		}
	})
}

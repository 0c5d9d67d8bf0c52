//go:build linux

package testbed_test

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

func addrPort(a net.Addr) netip.AddrPort { return a.(*net.UDPAddr).AddrPort() }

// tryOn sends one query on an existing UDP socket.
func tryOn(conn net.Conn, timeout time.Duration) error {
	query := new(dns.Msg).SetQuestion(echo+".", dns.TypeA)
	packed, err := query.Pack()
	if err != nil {
		return err
	}
	if err := conn.SetReadDeadline(time.Now().Add(timeout)); err != nil {
		return err
	}
	if _, err := conn.Write(packed); err != nil {
		return err
	}
	buf := make([]byte, dns.MaxMsgSize)
	for {
		n, err := conn.Read(buf)
		var netErr net.Error
		if errors.As(err, &netErr) && netErr.Timeout() {
			return testbed.ErrTimeout
		}
		if err != nil {
			return err
		}
		var reply dns.Msg
		if err := reply.Unpack(buf[:n]); err != nil {
			return err
		}
		if reply.Id == query.Id {
			return nil
		}
	}
}

func queryOn(t *testing.T, conn net.Conn, timeout time.Duration) {
	t.Helper()
	if err := tryOn(conn, timeout); err != nil {
		t.Fatal(err)
	}
}

// runClient runs a client to completion and returns its outcomes and source address.
func runClient(t *testing.T, pod *testbed.Pod, cfg testbed.ClientConfig) (testbed.Timeline, netip.AddrPort) {
	t.Helper()
	var seen atomic.Int64
	cfg.Observe = func(testbed.Outcome) { seen.Add(1) }
	c, err := testbed.NewPinnedClient(t.Context(), pod.Namespace, cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	timeline := c.Run(t.Context())
	if len(timeline) != cfg.Queries {
		t.Fatalf("%d outcomes, want %d", len(timeline), cfg.Queries)
	}
	if int(seen.Load()) != len(timeline) {
		t.Errorf("%d outcomes observed, %d in the timeline", seen.Load(), len(timeline))
	}
	for i, o := range timeline {
		if o.Seq != i || o.Name != cfg.Name(i) {
			t.Errorf("outcome %d is %d, %s", i, o.Seq, o.Name)
		}
	}
	return timeline, c.Local
}

func uncached(seq int) string { return fmt.Sprintf("q%d.uncached.example.com.", seq) }

func TestPinnedClientKeepsItsPort(t *testing.T) {
	testenv.CheckLeaks(t)
	l := testenv.New(t)
	pods := testenv.AddDNS(t, l, "dns-a", "dns-b")
	client := testenv.AddPod(t, l, "client")
	timeline, local := runClient(t, client, testbed.ClientConfig{Queries: 20, Server: l.DNS.Addr(true), Interval: 5 * time.Millisecond, Timeout: longTimeout, Name: uncached})
	if timeline.Failed() != 0 {
		t.Errorf("%d failed: %+v", timeline.Failed(), timeline)
	}
	flows, err := l.Node.Flows()
	if err != nil {
		t.Fatal(err)
	}
	if len(flows) != 1 || flows[0].Client != local {
		t.Errorf("flows %v, want one of %v", flows, local)
	}
	a, _ := pods[0].Server.Total()
	b, _ := pods[1].Server.Total()
	if a*b != 0 || a+b != len(timeline) {
		t.Errorf("%d queries at one pod, %d at the other", a, b)
	}
}

func TestClientFailures(t *testing.T) {
	testenv.CheckLeaks(t)
	l := testenv.New(t)
	pod := testenv.AddDNS(t, l, "dns-a")[0]
	client := testenv.AddPod(t, l, "client")
	cases := []struct {
		name    string
		faults  testbed.Faults
		qname   string
		timeout time.Duration
		want    error
	}{
		{"answered", testbed.Faults{}, echo, longTimeout, nil},
		{"slow", testbed.Faults{Delay: time.Minute}, echo, shortTimeout, testbed.ErrTimeout},
		{"unresponsive", testbed.Faults{Unresponsive: true}, echo, shortTimeout, testbed.ErrTimeout},
		{"blocked", testbed.Faults{BlockUDP: true}, echo, shortTimeout, testbed.ErrTimeout},
		{"servfail", testbed.Faults{Rcode: dns.RcodeServerFailure}, echo, longTimeout, testbed.RcodeError(dns.RcodeServerFailure)},
		{"nxdomain", testbed.Faults{}, "missing.default.svc.cluster.local", longTimeout, testbed.RcodeError(dns.RcodeNameError)},
		{"nodata", testbed.Faults{}, "_dns._udp.kube-dns.kube-system.svc.cluster.local", longTimeout, testbed.ErrMismatch},
		{"truncated", testbed.Faults{Truncate: true}, echo, longTimeout, testbed.ErrMismatch},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			if err := pod.Server.SetFaults(c.faults); err != nil {
				t.Fatal(err)
			}
			timeline, _ := runClient(t, client, testbed.ClientConfig{
				Queries: 2, Server: l.DNS.Addr(true), Interval: 10 * time.Millisecond, Timeout: c.timeout,
				Name: func(int) string { return c.qname + "." },
			})
			for _, o := range timeline {
				if !errors.Is(o.Err, c.want) {
					t.Errorf("outcome %+v, want %v", o, c.want)
				}
			}
		})
	}
	t.Run("refused", func(t *testing.T) {
		timeline, _ := runClient(t, client, testbed.ClientConfig{
			Queries: 2, Server: netip.AddrPortFrom(client.IP4, 53), Interval: 10 * time.Millisecond, Timeout: longTimeout, Name: uncached,
		})
		for _, o := range timeline {
			if !errors.Is(o.Err, testbed.ErrRefused) {
				t.Errorf("outcome %+v, want ErrRefused", o)
			}
		}
	})
}

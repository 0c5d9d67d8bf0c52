//go:build linux

package server

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/resolver"
)

// pipeConn serves one end of an in-memory connection and returns the other.
func pipeConn(t *testing.T, srv *Server) net.Conn {
	t.Helper()
	return pipeConnFrom(t, srv, "10.0.0.1")
}

func pipeConnFrom(t *testing.T, srv *Server, client string) net.Conn {
	t.Helper()
	ours, theirs := net.Pipe()
	srv.startConn(ours, netip.MustParseAddrPort(client+":4000"))
	t.Cleanup(func() { _ = theirs.Close() })
	return theirs
}

// frame packs a message with its length.
func frame(t testing.TB, m *dns.Msg) []byte {
	t.Helper()
	b, err := m.Pack()
	if err != nil {
		t.Fatal(err)
	}
	return append(binary.BigEndian.AppendUint16(nil, uint16(len(b))), b...)
}

func readMsg(conn io.Reader) (*dns.Msg, error) {
	var n [2]byte
	if _, err := io.ReadFull(conn, n[:]); err != nil {
		return nil, err
	}
	b := make([]byte, binary.BigEndian.Uint16(n[:]))
	if _, err := io.ReadFull(conn, b); err != nil {
		return nil, err
	}
	m := new(dns.Msg)
	return m, m.Unpack(b)
}

func mustRead(t *testing.T, conn io.Reader) *dns.Msg {
	t.Helper()
	m, err := readMsg(conn)
	if err != nil {
		t.Fatal(err)
	}
	return m
}

func mustWrite(t *testing.T, conn io.Writer, b []byte) {
	t.Helper()
	if _, err := conn.Write(b); err != nil {
		t.Fatal(err)
	}
}

// Queries may share a segment or be split across segments (RFC 7766 section 8).
func TestTCPPipelined(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv := newTestServer(t, &fakeForwarder{answer: addressOf(t, 60)})
		conn := pipeConn(t, srv)
		names := []string{"a.example.", "a.example.", "b.example."}
		var all []byte
		for _, name := range names {
			all = append(all, frame(t, query(name, dns.TypeA))...)
		}
		for _, piece := range []int{len(all), 1} {
			var writing sync.WaitGroup
			writing.Go(func() {
				for at := 0; at < len(all); at += piece {
					if _, err := conn.Write(all[at : at+piece]); err != nil {
						t.Error(err)
					}
					time.Sleep(10 * time.Millisecond)
				}
			})
			var got []string
			for range names {
				got = append(got, mustRead(t, conn).Answer[0].Header().Name)
			}
			if slices.Sort(got); !slices.Equal(got, names) {
				t.Errorf("answers for %v, want %v", got, names)
			}
			writing.Wait()
		}
		_ = conn.Close()
	})
}

// Idle clients, incomplete queries and invalid frames close the connection.
func TestTCPCloses(t *testing.T) {
	whole := frame(t, query("a.", dns.TypeA))
	for name, tt := range map[string]struct {
		sends []byte
		want  time.Duration
	}{
		"idle":              {nil, idleTimeout},
		"half a length":     {whole[:1], idleTimeout},
		"half a query":      {whole[:20], idleTimeout},
		"a frame too short": {[]byte{0, 11}, 0},
		"a frame too long":  {[]byte{0xff, 0xff}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				srv := newTestServer(t, &fakeForwarder{answer: addressOf(t, 60)})
				conn := pipeConn(t, srv)
				mustWrite(t, conn, whole)
				mustRead(t, conn)
				mustWrite(t, conn, tt.sends)
				start := time.Now()
				if _, err := readMsg(conn); !errors.Is(err, io.EOF) {
					t.Errorf("read: %v, want EOF", err)
				}
				if d := time.Since(start); d != tt.want {
					t.Errorf("closed after %v, want %v", d, tt.want)
				}
				synctest.Wait()
				if n := srv.Stats().Conns; n != 0 {
					t.Errorf("%d connections left", n)
				}
			})
		})
	}
}

// A client that does not read is disconnected and does not delay others.
func TestTCPStalledClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv := newTestServer(t, &fakeForwarder{answer: addressOf(t, 60)})
		stalled, good := pipeConn(t, srv), pipeConn(t, srv)
		mustWrite(t, stalled, frame(t, query("example.com.", dns.TypeA)))
		start := time.Now()
		mustWrite(t, good, frame(t, query("example.com.", dns.TypeA)))
		mustRead(t, good)
		if d := time.Since(start); d != 0 {
			t.Errorf("the other client waited %v", d)
		}
		time.Sleep(idleTimeout)
		synctest.Wait()
		if n := srv.Stats().Conns; n != 0 {
			t.Errorf("%d connections", n)
		}
	})
}

// textOf answers every query with about 60 KiB.
func textOf(t testing.TB) func(context.Context, *dns.Msg) error {
	return func(_ context.Context, m *dns.Msg) error {
		for range 290 {
			m.Answer = append(m.Answer, rr(t, `%s 60 IN TXT "%s"`, m.Question[0].Name, strings.Repeat("x", 200)))
		}
		return nil
	}
}

// Shutdown answers pending queries and those of clients that have just connected. Idle
// and stalled clients do not block it.
func TestTCPDrain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fakeForwarder{answer: func(ctx context.Context, m *dns.Msg) error {
			time.Sleep(time.Second)
			return textOf(t)(ctx, m)
		}}
		srv := newTestServer(t, f)
		idle, active, late, stalled := pipeConn(t, srv), pipeConn(t, srv), pipeConn(t, srv), pipeConn(t, srv)
		mustWrite(t, active, frame(t, query("example.com.", dns.TypeTXT)))
		mustWrite(t, stalled, bytes.Repeat(frame(t, query("example.com.", dns.TypeTXT)), 2))
		synctest.Wait()
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		down := make(chan error)
		go func() { down <- srv.Shutdown(ctx) }()
		time.Sleep(drainGrace / 2)
		mustWrite(t, late, frame(t, query("example.com.", dns.TypeTXT)))
		if _, err := readMsg(idle); !errors.Is(err, io.EOF) {
			t.Errorf("idle: %v, want EOF", err)
		}
		if m := mustRead(t, active); len(m.Answer) == 0 {
			t.Errorf("got %v", m)
		}
		mustRead(t, late)
		if err := <-down; !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("shutdown: %v", err)
		}
	})
}

// A query during the drain does not give its connection another idleTimeout.
func TestTCPDrainIsNotExtended(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv := newTestServer(t, &fakeForwarder{answer: textOf(t)})
		conn := pipeConn(t, srv)
		start := time.Now()
		down := make(chan error, 1)
		go func() { down <- srv.Shutdown(t.Context()) }()
		time.Sleep(drainGrace / 2)
		mustWrite(t, conn, frame(t, query("example.com.", dns.TypeTXT)))
		mustRead(t, conn)
		if err := <-down; err != nil || time.Since(start) != drainGrace {
			t.Errorf("Shutdown returned %v after %v, want nil after %v", err, time.Since(start), drainGrace)
		}
	})
}

// slowNames answers names that start with "slow" after a second, and others at once.
func slowNames(answer func(context.Context, *dns.Msg) error) *fakeForwarder {
	return &fakeForwarder{answer: func(ctx context.Context, m *dns.Msg) error {
		if strings.HasPrefix(m.Question[0].Name, "slow") {
			time.Sleep(time.Second)
		}
		return answer(ctx, m)
	}}
}

// A slow query does not delay later ones on its connection (RFC 7766 section 6.2.1.1).
func TestTCPOutOfOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		conn := pipeConn(t, newTestServer(t, slowNames(addressOf(t, 60))))
		mustWrite(t, conn, append(frame(t, query("slow.", dns.TypeA)), frame(t, query("fast.", dns.TypeA))...))
		for _, want := range []string{"fast.", "slow."} {
			if got := mustRead(t, conn).Question[0].Name; got != want {
				t.Errorf("response for %s, want %s", got, want)
			}
		}
	})
}

// Clients that pipeline queries for large answers and never read hold a bounded amount of memory.
func TestTCPBacklog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const conns = 10
		srv := newTestServer(t, slowNames(textOf(t)))
		one := frame(t, query("slow.", dns.TypeTXT))
		for range conns {
			conn := pipeConn(t, srv)
			go func() { _, _ = conn.Write(bytes.Repeat(one, 1000)) }()
		}
		synctest.Wait()
		if n := srv.resolver.Stats().Queries[resolver.TCP]; n != conns*maxPipelined {
			t.Errorf("%d queries were read before the first response, want %d", n, conns*maxPipelined)
		}
		good := pipeConn(t, srv)
		mustWrite(t, good, one)
		mustRead(t, good)
		synctest.Wait()
		if n := srv.Stats().Conns - 1; n*maxPipelined*60_000 > maxBacklog/2 {
			t.Errorf("%d stalled connections are still open", n)
		}
	})
}

func TestAdmit(t *testing.T) {
	pod := netip.MustParseAddr("10.244.0.7")
	for _, network := range []string{"udp", "tcp"} {
		t.Run(network, func(t *testing.T) {
			srv := newTestServer(t, &fakeForwarder{answer: addressOf(t, 60)})
			var access atomic.Value
			access.Store(Allow)
			srv.config.Admit = func(netip.AddrPort, resolver.Transport, time.Duration) (netip.Addr, Access) {
				return pod, access.Load().(Access)
			}
			seen := make(chan netip.Addr, 10)
			srv.resolver.Observe(func(e resolver.Event) { seen <- e.Client })
			conn := &dns.Conn{Conn: dial(t, network, serve(t, srv, "127.0.0.1:0", 1).addr)}
			for _, step := range []struct {
				access     Access
				name, want string
			}{{Allow, "a.", "NOERROR"}, {CacheOnly, "a.", "NOERROR"}, {CacheOnly, "b.", "SERVFAIL"}, {Deny, "a.", "nothing"}} {
				access.Store(step.access)
				if err := conn.WriteMsg(query(step.name, dns.TypeA)); err != nil {
					t.Fatal(err)
				}
				if step.access == Deny {
					_ = conn.SetReadDeadline(time.Now().Add(200 * time.Millisecond))
				}
				got := "nothing"
				if m, err := conn.ReadMsg(); err == nil {
					got = dns.RcodeToString[m.Rcode]
				}
				if got != step.want {
					t.Fatalf("%+v: got %s", step, got)
				}
			}
			if got := <-seen; got != pod {
				t.Errorf("client %v, want %v", got, pod)
			}
		})
	}
}

// A denied client must not hold a connection, even one on which it sends nothing.
func TestDeniedConnectionIsClosedAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv := newTestServer(t, &fakeForwarder{answer: addressOf(t, 60)})
		srv.config.Admit = func(peer netip.AddrPort, _ resolver.Transport, _ time.Duration) (netip.Addr, Access) {
			return peer.Addr(), Deny
		}
		start := time.Now()
		if _, err := readMsg(pipeConn(t, srv)); !errors.Is(err, io.EOF) || time.Since(start) > 0 {
			t.Errorf("got %v after %v, want EOF at once", err, time.Since(start))
		}
	})
}

func TestAdmitGetsConnectionAge(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv := newTestServer(t, &fakeForwarder{answer: addressOf(t, 60)})
		var ages []time.Duration
		srv.config.Admit = func(peer netip.AddrPort, _ resolver.Transport, age time.Duration) (netip.Addr, Access) {
			ages = append(ages, age)
			return peer.Addr(), Allow
		}
		conn := pipeConn(t, srv)
		for range 2 {
			time.Sleep(time.Second)
			conn.Write(frame(t, query("a.", dns.TypeA)))
			if _, err := readMsg(conn); err != nil {
				t.Fatal(err)
			}
		}
		if want := []time.Duration{0, time.Second, 2 * time.Second}; !slices.Equal(ages, want) {
			t.Errorf("ages %v, want %v", ages, want)
		}
	})
}

func TestCapacityAndCloseClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv := newTestServer(t, &fakeForwarder{})
		srv.config.Limits = Limits{Conns: 100, ConnsPerClient: 3}
		var events []string
		srv.config.OnCapacity = func(client netip.Addr) { events = append(events, fmt.Sprint(client, srv.HasCapacity(client))) }
		for range 3 {
			pipeConn(t, srv)
		}
		for _, step := range []struct {
			client string
			left   int
		}{{"10.0.0.2", 3}, {"10.0.0.1", 0}} {
			synctest.Wait()
			srv.CloseClient(netip.MustParseAddr(step.client))
			synctest.Wait()
			if n := srv.Stats().Conns; n != step.left {
				t.Errorf("%d connections after closing %s, want %d", n, step.client, step.left)
			}
		}
		if want := []string{"10.0.0.1 false", "10.0.0.1 true"}; !slices.Equal(events, want) {
			t.Errorf("OnCapacity: %q, want %q", events, want)
		}
	})
}

// Remove frees the address and leaves established connections open.
func TestRemove(t *testing.T) {
	srv := newTestServer(t, &fakeForwarder{answer: addressOf(t, 60)})
	addr := serve(t, srv, "127.83.6.1:0", 2).addr
	conn := dial(t, "tcp", addr)
	for range 2 {
		mustWrite(t, conn, frame(t, query("a.", dns.TypeA)))
		mustRead(t, conn)
		srv.Remove(addr)
		serve(t, srv, addr.String(), 2)
	}
}

// Connections beyond the limits are served at once. A flood displaces only its own oldest ones,
// which end without waiting for their pending queries.
func TestConnectionLimits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv := newTestServer(t, slowNames(addressOf(t, 60)))
		srv.config.Limits = Limits{Conns: 4, ConnsPerClient: 2}
		older := pipeConnFrom(t, srv, "10.0.0.2")
		var flood []net.Conn
		for range 4 + maxBurst {
			conn := pipeConn(t, srv)
			mustWrite(t, conn, frame(t, query("slow.", dns.TypeA)))
			flood = append(flood, conn)
		}
		for _, conn := range []net.Conn{older, pipeConnFrom(t, srv, "10.0.0.3")} {
			mustWrite(t, conn, frame(t, query("a.", dns.TypeA)))
			mustRead(t, conn)
		}
		synctest.Wait()
		if s := srv.Stats(); s.Conns != 4+maxBurst || s.RejectedClient != 2 || s.RejectedTotal != 0 {
			t.Errorf("stats %+v", s)
		}
		for i, conn := range flood {
			if _, err := readMsg(conn); (err != nil) != (i < 2) {
				t.Errorf("connection %d: error %v, want only the first two closed", i, err)
			}
		}
	})
}

// A client that half-closes and reads late gets all responses. Its connection counts until then.
func TestTCPHalfClose(t *testing.T) {
	const queries = 100 // more than the client's window, and less than connSendBuffer
	srv := newTestServer(t, &fakeForwarder{answer: addressOf(t, 60)})
	d := net.Dialer{Control: control(func(fd int) error { return syscall.SetsockoptInt(fd, syscall.SOL_SOCKET, syscall.SO_RCVBUF, 1) })}
	conn, err := d.DialContext(t.Context(), "tcp", serve(t, srv, "127.0.0.1:0", 1).addr.String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	mustWrite(t, conn, bytes.Repeat(frame(t, query("a.", dns.TypeA)), queries))
	if err := conn.(*net.TCPConn).CloseWrite(); err != nil {
		t.Fatal(err)
	}
	mustRead(t, conn)
	time.Sleep(100 * time.Millisecond)
	if n := srv.Stats().Conns; n != 1 {
		t.Errorf("%d connections count while responses are unread, want 1", n)
	}
	for range queries - 1 {
		mustRead(t, conn)
	}
	if _, err := readMsg(conn); !errors.Is(err, io.EOF) {
		t.Errorf("after the last response: %v, want EOF", err)
	}
}

// Responses that the client has read do not count towards the backlog.
func TestTCPLongLivedConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv := newTestServer(t, &fakeForwarder{answer: addressOf(t, 60)})
		conn := pipeConn(t, srv)
		for range 2 * maxBacklog / writerStack {
			mustWrite(t, conn, frame(t, query("a.example.", dns.TypeA)))
			mustRead(t, conn)
		}
		_ = conn.Close()
	})
}

func TestTCPPacesLargeResponses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv := newTestServer(t, &fakeForwarder{answer: func(_ context.Context, m *dns.Msg) error {
			for i := range 3750 { // 60 KB
				m.Answer = append(m.Answer, rr(t, "a.example. 60 A 10.0.%d.%d", i/256, i%256))
			}
			return nil
		}})
		// fetch requests 1 MB on one connection for each client, and returns how long that took.
		fetch := func(clients ...string) time.Duration {
			var conns []net.Conn
			for _, client := range clients {
				conns = append(conns, pipeConnFrom(t, srv, client))
			}
			start := time.Now()
			for _, conn := range slices.Repeat(conns, 18) {
				mustWrite(t, conn, frame(t, query("a.example.", dns.TypeA)))
				mustRead(t, conn)
			}
			took := time.Since(start)
			for _, conn := range conns {
				_ = conn.Close()
			}
			time.Sleep(idleTimeout)
			return (took + paceBurst).Round(250 * time.Millisecond)
		}
		if got, want := fetch("10.0.0.1", "10.0.0.2"), time.Second/2; got != want {
			t.Errorf("two clients took %v, want %v", got, want)
		}
		if got, want := fetch("10.0.0.1", "10.0.0.1"), time.Second; got != want {
			t.Errorf("two connections of one client took %v, want %v", got, want)
		}

		// A shutdown ends the pacing, or it would not get to the remaining queries.
		var stopping sync.WaitGroup
		defer stopping.Wait()
		stopping.Go(func() {
			time.Sleep(time.Millisecond)
			_ = srv.Shutdown(t.Context())
		})
		fetch("10.0.0.1")
	})
}

func TestShedOrder(t *testing.T) {
	newConn := func(clientBacklog, backlog int, serial uint64) *conn {
		return &conn{usage: &usage{backlog: clientBacklog}, backlog: backlog, serial: serial}
	}
	for _, tt := range []struct {
		name          string
		first, second *conn
	}{
		{"the client with the higher cost", newConn(20, 1, 2), newConn(10, 5, 1)},
		{"then the connection with the higher cost", newConn(10, 5, 2), newConn(10, 1, 1)},
		{"then the older connection", newConn(10, 5, 1), newConn(10, 5, 2)},
	} {
		if !shedBefore(tt.first, tt.second, backlogCost) || shedBefore(tt.second, tt.first, backlogCost) {
			t.Errorf("%s: wrong order", tt.name)
		}
	}
}

//go:build linux

package server

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/e2e/testbed/hostenv"
	"github.com/dnsguard/dnsguard/resolver"
)

func dial(t testing.TB, network string, addr netip.AddrPort) net.Conn {
	t.Helper()
	var d net.Dialer
	c, err := d.DialContext(t.Context(), network, addr.String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	_ = c.SetDeadline(time.Now().Add(time.Minute))
	return c
}

// TestSockets sends a miss and a hit for each family and transport, to specific and
// wildcard sockets.
func TestSockets(t *testing.T) {
	for listen, target := range map[string]string{"127.0.0.1:0": "127.0.0.1", "[::1]:0": "::1", "0.0.0.0:0": "127.0.0.2", "[::]:0": "::1"} {
		t.Run(listen, func(t *testing.T) {
			hostenv.RequireAddr(t, netip.MustParseAddr(target))
			srv := newTestServer(t, &fakeForwarder{answer: addressOf(t, 60)})
			bound := serve(t, srv, listen, 2)
			addr := netip.AddrPortFrom(netip.MustParseAddr(target), bound.addr.Port())
			for _, network := range []string{"udp", "tcp"} {
				// A connected socket discards responses from the wrong source address.
				conn := &dns.Conn{Conn: dial(t, network, addr)}
				for range 2 {
					q := query(network+".example.com.", dns.TypeA)
					if err := conn.WriteMsg(q); err != nil {
						t.Fatal(err)
					}
					m, err := conn.ReadMsg()
					if err != nil {
						t.Fatal(err)
					}
					if m.Id != q.Id || len(m.Answer) != 1 {
						t.Errorf("%s: got %v", network, m)
					}
				}
			}
			s := srv.resolver.Stats()
			if s.Queries[resolver.UDP] != 2 || s.Queries[resolver.TCP] != 2 || s.Hits[resolver.HitPositive] != 2 || s.Misses != 2 {
				t.Errorf("stats %+v", s)
			}
		})
	}
}

// A hit does not allocate, even if the response is longer than the batch's buffer.
func TestHitAllocatesNothing(t *testing.T) {
	for _, records := range []int{1, 200} {
		h := newHitLoop(t, records)
		if n := testing.AllocsPerRun(1000, h.once); n != 0 && !raceEnabled {
			t.Errorf("%d records: %v allocations per hit, want 0", records, n)
		}
	}
}

func BenchmarkHit(b *testing.B) {
	h := newHitLoop(b, 1)
	b.ReportAllocs()
	for b.Loop() {
		h.once()
	}
}

// idleReader returns a reader on loopback whose goroutine is not running.
func idleReader(t testing.TB, srv *Server) (*udpReader, *binding) {
	t.Helper()
	bound, err := listen(t.Context(), netip.MustParseAddrPort("127.0.0.1:0"), &Config{Readers: 1})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { bound.close() })
	u, err := newUDPReader(srv, bound.udp[0])
	if err != nil {
		t.Fatal(err)
	}
	return u, bound
}

// onlyOnce returns a callback for RawConn.Read that serves a single datagram.
func onlyOnce(u *udpReader) func(fd uintptr) bool {
	return func(fd uintptr) bool {
		return u.read(fd) || u.errno == 0
	}
}

// hitLoop sends a query for a cached name and runs the reader synchronously.
type hitLoop struct {
	t       testing.TB
	u       *udpReader
	read    func(fd uintptr) bool
	fd      int
	query   []byte
	records int
	buf     [4096]byte
}

func newHitLoop(t testing.TB, records int) *hitLoop {
	t.Helper()
	srv := newTestServer(t, &fakeForwarder{answer: func(_ context.Context, m *dns.Msg) error {
		for i := range records {
			m.Answer = append(m.Answer, rr(t, "%s 3600 IN A 192.0.2.%d", m.Question[0].Name, i))
		}
		return nil
	}})
	u, bound := idleReader(t, srv)
	warm(t, srv, "www.example.com.")
	h := &hitLoop{t: t, u: u, read: onlyOnce(u), records: records}
	var err error
	h.query, err = new(dns.Msg).SetQuestion("www.example.com.", dns.TypeA).SetEdns0(4096, false).Pack()
	if err != nil {
		t.Fatal(err)
	}
	h.fd, err = unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = unix.Close(h.fd) })
	server := &unix.SockaddrInet4{Port: int(bound.addr.Port()), Addr: [4]byte{127, 0, 0, 1}}
	if err := unix.Connect(h.fd, server); err != nil {
		t.Fatal(err)
	}
	return h
}

func (h *hitLoop) once() {
	if _, err := unix.Write(h.fd, h.query); err != nil {
		h.t.Fatal(err)
	}
	if err := h.u.raw.Read(h.read); err != nil {
		h.t.Fatal(err)
	}
	if n, err := unix.Read(h.fd, h.buf[:]); err != nil || n < 45 || int(h.buf[7]) != h.records {
		h.t.Fatalf("answer %x: %v", h.buf[:max(n, 0)], err)
	}
}

// Shutdown answers all hits and misses that the sockets have received.
func TestShutdownAnswersEverything(t *testing.T) {
	const n = 400
	var arrived sync.WaitGroup
	arrived.Add(n)
	release := make(chan struct{})
	f := &fakeForwarder{answer: func(ctx context.Context, m *dns.Msg) error {
		if strings.HasPrefix(m.Question[0].Name, "miss") {
			arrived.Done()
			<-release
		}
		return addressOf(t, 60)(ctx, m)
	}}
	srv := newTestServer(t, f)
	bound := serve(t, srv, "127.0.0.1:0", 4)
	warm(t, srv, "hit.example.com.")

	var conns []*dns.Conn
	for range 20 {
		conns = append(conns, &dns.Conn{Conn: dial(t, "udp", bound.addr)})
	}
	send := func(i int, name string) {
		if err := conns[i%len(conns)].WriteMsg(query(name, dns.TypeA)); err != nil {
			t.Fatal(err)
		}
	}
	for i := range n {
		send(i, fmt.Sprintf("miss%d.example.com.", i))
	}
	arrived.Wait()
	for i := range n {
		send(i, "hit.example.com.")
	}
	down := make(chan error)
	go func() { down <- srv.Shutdown(t.Context()) }()
	for srv.drainUntil.Load() == nil {
		runtime.Gosched()
	}
	close(release)
	for i := range 2 * n {
		m, err := conns[i%len(conns)].ReadMsg()
		if err != nil {
			t.Fatalf("answer %d: %v", i, err)
		}
		if len(m.Answer) != 1 {
			t.Fatalf("answer %d: %v", i, m)
		}
	}
	if err := <-down; err != nil {
		t.Error(err)
	}
	if s := srv.resolver.Stats(); s.Queries[resolver.UDP] != s.Misses+s.Hits[resolver.HitPositive] {
		t.Errorf("queries are pending after shutdown: %+v", s)
	}
	if _, err := srv.Listen(t.Context(), bound.addr); err == nil {
		t.Error("serves after shutdown")
	}
}

// An unresponsive upstream does not delay Shutdown beyond its deadline.
func TestShutdownDeadline(t *testing.T) {
	forwarded := make(chan struct{})
	f := &fakeForwarder{answer: func(ctx context.Context, _ *dns.Msg) error {
		close(forwarded)
		<-ctx.Done()
		return ctx.Err()
	}}
	srv := newTestServer(t, f)
	bound := serve(t, srv, "127.0.0.1:0", 1)
	conn := &dns.Conn{Conn: dial(t, "udp", bound.addr)}
	if err := conn.WriteMsg(query("example.com.", dns.TypeA)); err != nil {
		t.Fatal(err)
	}
	<-forwarded
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if err := srv.Shutdown(ctx); err == nil {
		t.Error("no error")
	}
	if m, err := conn.ReadMsg(); err != nil || m.Rcode != dns.RcodeServerFailure {
		t.Errorf("got %v, %v, want SERVFAIL", m, err)
	}
}

// Errors name the address, the cause and a remedy.
func TestListenErrors(t *testing.T) {
	held, err := listen(t.Context(), netip.MustParseAddrPort("127.0.0.1:0"), &Config{Readers: 1})
	if err != nil {
		t.Fatal(err)
	}
	defer held.close()
	tests := map[string]struct {
		addr netip.AddrPort
		want []string
		is   syscall.Errno
	}{
		"on no interface": {netip.MustParseAddrPort("192.0.2.1:5353"), []string{"192.0.2.1:5353", "on no interface", "intercept.mode"}, unix.EADDRNOTAVAIL},
		"in use":          {held.addr, []string{held.addr.String(), "another process serves"}, unix.EADDRINUSE},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			if tt.is == unix.EADDRNOTAVAIL {
				hostenv.RequireNoAddr(t, tt.addr.Addr())
			}
			bound, err := listen(t.Context(), tt.addr, &Config{Readers: 2})
			if err == nil {
				bound.close()
				t.Fatal("no error")
			}
			for _, w := range tt.want {
				if !strings.Contains(err.Error(), w) {
					t.Errorf("error %q does not say %q", err, w)
				}
			}
			if !strings.Contains(fmt.Sprint(err), tt.is.Error()) {
				t.Errorf("error %q does not name %v", err, tt.is)
			}
		})
	}
}

func TestSocketDrops(t *testing.T) {
	bound, err := listen(t.Context(), netip.MustParseAddrPort("127.0.0.1:0"), &Config{Readers: 1, ReceiveBuffer: 8192})
	if err != nil {
		t.Fatal(err)
	}
	defer bound.close()
	conn := dial(t, "udp", bound.addr)
	for range 1000 {
		_, _ = conn.Write(make([]byte, 512))
	}
	if bound.drops().Drops == 0 {
		t.Error("no drops counted after 1,000 unread datagrams")
	}
}

// A reader whose reads all fail neither spins nor blocks Shutdown.
func TestEveryReadRefused(t *testing.T) {
	srv := newTestServer(t, &fakeForwarder{answer: addressOf(t, 60)})
	u, bound := idleReader(t, srv)
	const most = 1000
	reads := 0
	u.receiveFunc = func(uintptr) {
		if reads++; reads == most { // reached early only by a busy loop
			go func() { bound.close() }()
		}
		u.errno = unix.EACCES
	}
	timer := time.AfterFunc(100*time.Millisecond, func() { _ = bound.udp[0].SetReadDeadline(time.Unix(1, 0)) })
	defer timer.Stop()
	u.run() // and drains
	if reads >= most {
		t.Errorf("%d failed reads", reads)
	}
}

func TestDelayWhileResolverBlocks(t *testing.T) {
	srv := newTestServer(t, &fakeForwarder{answer: addressOf(t, 300)})
	warm(t, srv, "example.")
	blocked, resume := make(chan struct{}), make(chan struct{})
	srv.resolver.Observe(func(e resolver.Event) {
		if e.Source == resolver.SourceCache {
			close(blocked)
			<-resume
		}
	})
	c := &dns.Conn{Conn: dial(t, "udp", serve(t, srv, "127.0.0.1:0", 2).addr)}
	if err := c.WriteMsg(query("example.", dns.TypeA)); err != nil {
		t.Fatal(err)
	}
	<-blocked
	const hang = 20 * time.Millisecond
	time.Sleep(hang)
	if got := srv.Delay(); got < hang {
		t.Errorf("Delay = %v after a hang of %v", got, hang)
	}
	close(resume)
	for deadline := time.Now().Add(time.Minute); srv.Delay() > 0; time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("the delay outlasts the hang")
		}
	}
}

// A busy reader is not behind unless its socket is about to overflow.
func TestDelayUnderLoad(t *testing.T) {
	for queued, behind := range map[int]bool{2 * batchLen: false, 100 * batchLen: true} {
		conn, err := net.ListenUDP("udp", &net.UDPAddr{IP: net.IP{127, 0, 0, 1}})
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		u, err := newUDPReader(newTestServer(t, new(fakeForwarder)), conn)
		if err = errors.Join(err, conn.SetReadBuffer(200<<10)); err != nil {
			t.Fatal(err)
		}
		client := dial(t, "udp", conn.LocalAddr().(*net.UDPAddr).AddrPort())
		for range queued {
			_, _ = client.Write([]byte{0})
		}
		if err := u.raw.Read(u.readFunc); err != nil {
			t.Fatal(err)
		}
		if u.serve(); (u.busySince.Load() != 0) != behind {
			t.Errorf("after one batch of %d datagrams: behind is %v, want %v", queued, !behind, behind)
		}
	}
}

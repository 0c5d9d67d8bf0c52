package server

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"
)

// pipeConn serves one end of an in-memory connection and returns the other.
func pipeConn(t *testing.T, r *Resolver) net.Conn {
	t.Helper()
	ours, theirs := net.Pipe()
	r.admitConn(ours, netip.MustParseAddrPort("10.0.0.1:4000"))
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

// TestTCPPipelined: queries that come at once, or in pieces, are answered one after the
// other (RFC 7766 section 8).
func TestTCPPipelined(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestResolver(t, &fakeForwarder{answer: addressOf(t, 60)})
		conn := pipeConn(t, r)
		names := []string{"a.example.", "b.example.", "a.example."}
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
			for _, name := range names {
				if m := mustRead(t, conn); m.Question[0].Name != name || len(m.Answer) != 1 {
					t.Errorf("got %v, want %s", m, name)
				}
			}
			writing.Wait()
		}
		_ = conn.Close()
		end(t, r)
	})
}

// TestTCPCloses: clients that are silent, trickle, or send what is no DNS lose the
// connection.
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
				r := newTestResolver(t, &fakeForwarder{answer: addressOf(t, 60)})
				conn := pipeConn(t, r)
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
				if n := r.Stats().Conns; n != 0 {
					t.Errorf("%d connections left", n)
				}
				end(t, r)
			})
		})
	}
}

// TestTCPClientTakesNothing: a client that reads no answers loses the connection, and holds
// up nobody else meanwhile.
func TestTCPClientTakesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestResolver(t, &fakeForwarder{answer: addressOf(t, 60)})
		deaf, good := pipeConn(t, r), pipeConn(t, r)
		mustWrite(t, deaf, frame(t, query("example.com.", dns.TypeA)))
		start := time.Now()
		mustWrite(t, good, frame(t, query("example.com.", dns.TypeA)))
		mustRead(t, good)
		if d := time.Since(start); d != 0 {
			t.Errorf("the other client waited %v", d)
		}
		time.Sleep(idleTimeout)
		synctest.Wait()
		if n := r.Stats().Conns; n != 0 {
			t.Errorf("%d connections", n)
		}
		end(t, r)
	})
}

// textOf answers every question with about 60 KiB.
func textOf(t testing.TB) func(context.Context, *dns.Msg) error {
	return func(_ context.Context, m *dns.Msg) error {
		for range 290 {
			m.Answer = append(m.Answer, rr(t, `%s 60 IN TXT "%s"`, m.Question[0].Name, strings.Repeat("x", 200)))
		}
		return nil
	}
}

// TestShutdownOfConnections: a query that was read is answered before the connection ends,
// and neither an idle client nor one that takes no answers keeps the process.
func TestShutdownOfConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fakeForwarder{answer: func(ctx context.Context, m *dns.Msg) error {
			time.Sleep(time.Second)
			return textOf(t)(ctx, m)
		}}
		r := newTestResolver(t, f)
		idle, asks, deaf := pipeConn(t, r), pipeConn(t, r), pipeConn(t, r)
		mustWrite(t, asks, frame(t, query("example.com.", dns.TypeTXT)))
		mustWrite(t, deaf, bytes.Repeat(frame(t, query("example.com.", dns.TypeTXT)), 2))
		synctest.Wait()
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		down := make(chan error)
		go func() { down <- r.Shutdown(ctx) }()
		if _, err := readMsg(idle); !errors.Is(err, io.EOF) {
			t.Errorf("idle: %v, want EOF", err)
		}
		if m := mustRead(t, asks); len(m.Answer) == 0 {
			t.Errorf("got %v", m)
		}
		if err := <-down; !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("shutdown: %v", err)
		}
	})
}

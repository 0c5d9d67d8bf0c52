//go:build linux

package server

import (
	"bytes"
	"encoding/binary"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/internal/dnswire"
)

// FuzzFrames sends arbitrary bytes over TCP in two writes. Each query before the first
// invalid frame must get one response, and the connection must be released.
func FuzzFrames(f *testing.F) {
	one := frame(f, query("example.com.", dns.TypeA))
	other := frame(f, query("other.example.com.", dns.TypeANY))
	f.Add(one, 0)
	f.Add(one, 1)
	f.Add(one[:len(one)-1], 7)
	f.Add(append(bytes.Clone(one), other...), len(one)+1)
	f.Add(bytes.Repeat(one, 200), 1000) // more than maxPipelined
	f.Add(append(bytes.Clone(one), 0, 0), 3)
	f.Add(append(bytes.Clone(one), 0xff, 0xff, 1, 2, 3), 2)
	f.Add(append([]byte{0, 12}, make([]byte, 12)...), 5)
	f.Add([]byte{0}, 0)
	f.Fuzz(func(t *testing.T, stream []byte, cut int) {
		if len(stream) > 1<<15 {
			return
		}
		var want []uint16
		for rest := stream; len(rest) >= 2; {
			n := int(binary.BigEndian.Uint16(rest))
			if n < dnswire.HeaderLen || n > maxQueryLen || len(rest) < 2+n {
				break
			}
			var q dnswire.Query
			if msg := rest[2 : 2+n]; dnswire.ParseQuery(msg, &q) != dnswire.Drop {
				want = append(want, binary.BigEndian.Uint16(msg))
			}
			rest = rest[2+n:]
		}
		synctest.Test(t, func(t *testing.T) {
			srv := newTestServer(t, &fakeForwarder{answer: addressOf(t, 60)})
			conn := pipeConn(t, srv)
			sent := make(chan struct{})
			go func() {
				defer close(sent)
				at := max(0, min(cut, len(stream)))
				_, _ = conn.Write(stream[:at]) // the server may have closed the connection
				time.Sleep(time.Millisecond)
				_, _ = conn.Write(stream[at:])
			}()
			var got []uint16
			for {
				m, err := readMsg(conn)
				if err != nil {
					if m != nil {
						t.Errorf("malformed response: %v", err)
					}
					break
				}
				if !m.Response {
					t.Errorf("QR is not set: %v", m)
				}
				got = append(got, m.Id)
			}
			<-sent
			slices.Sort(got)
			slices.Sort(want)
			if !slices.Equal(got, want) {
				t.Errorf("%x, cut at %d: answers to %v, want %v", stream, cut, got, want)
			}
			synctest.Wait()
			if n := srv.Stats().Conns; n != 0 {
				t.Errorf("%x: %d connections remain", stream, n)
			}
		})
	})
}

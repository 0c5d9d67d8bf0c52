//go:build linux

package node

import (
	"context"
	"encoding/binary"
	"io"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// hostileZone is the zone of the hostile server.
const hostileZone = "hostile.example."

// hostile is an upstream server whose behaviour depends on a name's second label. It
// builds responses by hand so that it can keep up with a flood.
//
//   - silent: no response
//   - small: a response that fits the kernel's cache
//   - big: a response that fills a datagram
//   - huge: TC, then bursts of 64 KB responses over TCP
//   - dense, dense-huge: like big and huge, but made of compression pointers
//   - garbage: an invalid response
type hostile struct {
	addr     netip.AddrPort
	closed   context.CancelFunc
	ctx      context.Context
	udp      net.PacketConn
	tcp      net.Listener
	wg       sync.WaitGroup
	received atomic.Int64

	mu    sync.Mutex
	conns map[net.Conn]bool
}

// addHostile starts a hostile server in a new pod.
func (n *node) addHostile() *hostile {
	n.t.Helper()
	pod := testenv.AddPod(n.t, n.Testbed, "hostile")
	h := &hostile{addr: netip.AddrPortFrom(pod.IP4, 53), conns: map[net.Conn]bool{}}
	h.ctx, h.closed = context.WithCancel(n.t.Context())
	var err error
	if h.udp, err = pod.ListenPacket(n.t.Context(), "udp", h.addr.String()); err != nil {
		n.t.Fatal(err)
	}
	if h.tcp, err = pod.Listen(n.t.Context(), "tcp", h.addr.String()); err != nil {
		n.t.Fatal(err)
	}
	h.wg.Go(h.serveUDP)
	h.wg.Go(h.serveTCP)
	n.t.Cleanup(h.close)
	return h
}

func (h *hostile) close() {
	h.closed()
	h.udp.Close()
	h.tcp.Close()
	h.mu.Lock()
	for c := range h.conns {
		c.Close()
	}
	h.mu.Unlock()
	h.wg.Wait()
}

// upstreams returns the setting that forwards hostileZone to the server.
func (h *hostile) upstreams() string {
	return `upstreams: [{zones: ["."], servers: [service]}, {zones: [` + hostileZone[:len(hostileZone)-1] + `], servers: ["` + h.addr.String() + `"]}]`
}

// parseQuestion returns the offset past a query's question, and the name's second
// label.
func parseQuestion(msg []byte) (end int, label string) {
	at := 12
	for i := 0; at < len(msg) && msg[at] != 0; i++ {
		n := int(msg[at])
		if at+1+n > len(msg) {
			return 0, ""
		}
		if i == 1 {
			label = string(msg[at+1 : at+1+n])
		}
		at += 1 + n
	}
	return min(at+5, len(msg)), label
}

// textAnswer answers the query with about size bytes, with a TTL of 5 min.
func textAnswer(query []byte, end, size int) []byte {
	out := make([]byte, 0, size+300)
	out = append(out, query[:end]...)
	binary.BigEndian.PutUint16(out[2:], 0x8180) // QR, RD, RA
	copy(out[4:], []byte{0, 1, 0, 1, 0, 0, 0, 0})
	out = append(out, 0xc0, 12)
	out = append(out, query[end-4:end]...)
	out = binary.BigEndian.AppendUint32(out, 300)
	at := len(out)
	out = append(out, 0, 0)
	for len(out) < size-1 {
		n := min(250, size-1-len(out))
		out = append(out, byte(n))
		out = append(out, make([]byte, n)...)
	}
	binary.BigEndian.PutUint16(out[at:], uint16(len(out)-at-2))
	return out
}

// denseAnswer answers the query with about size bytes that take 500 times as much once decoded: a
// HIP record (RFC 8005) whose servers all point to a name of the maximum length.
func denseAnswer(query []byte, end, size int) []byte {
	out := textAnswer(query, end, 0)
	binary.BigEndian.PutUint16(out[end+2:], dns.TypeHIP)
	rdata := len(out)
	out = append(out, 1, 2, 0, 1, 0, 0) // a HIT and a key of one byte each
	pointer := 0xc000 | uint16(len(out))
	for range 4 {
		out = append(append(out, 62), make([]byte, 62)...)
	}
	for out = append(out, 0); len(out) < size; {
		out = binary.BigEndian.AppendUint16(out, pointer)
	}
	binary.BigEndian.PutUint16(out[rdata-2:], uint16(len(out)-rdata))
	return out
}

func (h *hostile) serveUDP() {
	buf := make([]byte, 4096)
	for {
		n, from, err := h.udp.ReadFrom(buf)
		if err != nil {
			return
		}
		h.received.Add(1)
		query := buf[:n]
		end, label := parseQuestion(query)
		if end < 17 {
			continue
		}
		switch label {
		case "silent":
		case "small":
			_, _ = h.udp.WriteTo(textAnswer(query, end, 400), from)
		case "dense":
			_, _ = h.udp.WriteTo(denseAnswer(query, end, 1200), from)
		case "huge", "dense-huge":
			reply := append([]byte(nil), query[:end]...)
			binary.BigEndian.PutUint16(reply[2:], 0x8380) // and TC
			copy(reply[4:], []byte{0, 1, 0, 0, 0, 0, 0, 0})
			_, _ = h.udp.WriteTo(reply, from)
		case "garbage":
			for _, reply := range garbage(query, end) {
				_, _ = h.udp.WriteTo(reply, from)
			}
		default:
			_, _ = h.udp.WriteTo(textAnswer(query, end, 1200), from)
		}
	}
}

// garbage returns an invalid response whose kind depends on the name.
func garbage(query []byte, end int) [][]byte {
	good := textAnswer(query, end, 400)
	kinds := []func() []byte{
		func() []byte { return good[:end+3] }, // ends within a record
		func() []byte { good[0] ^= 0xff; return good },
		func() []byte { good[13] ^= 1; return good },                                                 // another question
		func() []byte { good[7] = 200; return good },                                                 // 200 records announced
		func() []byte { good[len(good)-1]++; good[end], good[end+1] = 0xc0, byte(end); return good }, // a pointer to itself
		func() []byte { return make([]byte, 1500) },
		func() []byte { return query },                     // an echo
		func() []byte { return query[:5] },                 // not even a header
		func() []byte { good[2] &^= 0x80; return good },    // no response
		func() []byte { good[3] |= 5; return good[:12] },   // REFUSED, without a question
		func() []byte { good[end+10] = 0xff; return good }, // longer than the message
		func() []byte { return nil },
	}
	return [][]byte{kinds[int(query[19]+query[20])%len(kinds)]()} // the last digits of a unique name
}

// serveTCP collects queries for 200 ms and then answers them in a burst.
func (h *hostile) serveTCP() {
	for {
		c, err := h.tcp.Accept()
		if err != nil {
			return
		}
		h.mu.Lock()
		h.conns[c] = true
		h.mu.Unlock()
		h.wg.Go(func() {
			h.serveConn(c)
			h.mu.Lock()
			delete(h.conns, c)
			h.mu.Unlock()
			c.Close()
		})
	}
}

func (h *hostile) serveConn(c net.Conn) {
	queries := make(chan []byte, 1024)
	h.wg.Go(func() {
		defer close(queries)
		for {
			var head [2]byte
			if _, err := io.ReadFull(c, head[:]); err != nil {
				return
			}
			query := make([]byte, binary.BigEndian.Uint16(head[:]))
			if _, err := io.ReadFull(c, query); err != nil {
				return
			}
			h.received.Add(1)
			queries <- query
		}
	})
	defer func() {
		for range queries { // until the reader has ended
		}
	}()
	defer c.Close()
	for query := range queries {
		select { // hold the first back until others have come
		case <-time.After(200 * time.Millisecond):
		case <-h.ctx.Done():
			return
		}
		for more := true; more; {
			if end, label := parseQuestion(query); end >= 17 && label != "silent" {
				size := 1200
				if label == "huge" {
					size = 65000
				}
				msg := textAnswer(query, end, size)
				if label == "dense-huge" {
					msg = denseAnswer(query, end, []int{15000, 65000}[query[20]%2]) // within and beyond the limit
				}
				if _, err := c.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(msg))), msg...)); err != nil {
					return
				}
			}
			select {
			case query, more = <-queries:
			default:
				more = false
			}
		}
	}
}

//go:build linux

package node

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// hostileZone is the zone of the hostile server.
const hostileZone = "hostile.example."

// The wire format (RFC 1035, section 4.1).
const (
	headerLen   = 12
	minQueryLen = headerLen + 5 // the root name, a type and a class
	pointerFlag = 0xc000        // marks a compression pointer

	responseFlags = 0x8180 // QR, RD and RA
	truncatedFlag = 0x0200

	// lastDigit is the offset at which the number ends in a query of a testbed.Load with unique
	// names.
	lastDigit = headerLen + 8
)

// Sizes of the hostile server's responses, in bytes.
const (
	smallResponse = 400
	bigResponse   = 1200
	denseResponse = 15000 // unlike hugeResponse, within the daemon's limit for decoding
	hugeResponse  = 65000
)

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
	cancel   context.CancelFunc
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
	h.ctx, h.cancel = context.WithCancel(n.t.Context())
	var err error
	h.udp, err = pod.ListenPacket(n.t.Context(), "udp", h.addr.String())
	must(n.t, err)
	h.tcp, err = pod.Listen(n.t.Context(), "tcp", h.addr.String())
	must(n.t, err)

	h.wg.Go(h.serveUDP)
	h.wg.Go(h.serveTCP)
	n.t.Cleanup(h.close)
	return h
}

func (h *hostile) close() {
	h.cancel()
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
	zone := strings.TrimSuffix(hostileZone, ".")
	return fmt.Sprintf(`upstreams: [{zones: ["."], servers: [service]}, {zones: [%s], servers: ["%v"]}]`, zone, h.addr)
}

// parseQuestion returns the offset past a query's question, and the name's second
// label.
func parseQuestion(msg []byte) (end int, label string) {
	at := headerLen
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
	binary.BigEndian.PutUint16(out[2:], responseFlags)
	copy(out[4:], []byte{0, 1, 0, 1, 0, 0, 0, 0}) // one question and one answer

	out = binary.BigEndian.AppendUint16(out, pointerFlag|headerLen) // the question's name
	out = append(out, query[end-4:end]...)                          // its type and class
	out = binary.BigEndian.AppendUint32(out, 300)                   // TTL
	out = append(out, 0, 0)                                         // RDLENGTH, set below

	rdata := len(out)
	for len(out) < size-1 {
		n := min(250, size-1-len(out))
		out = append(out, byte(n))
		out = append(out, make([]byte, n)...)
	}
	binary.BigEndian.PutUint16(out[rdata-2:], uint16(len(out)-rdata))
	return out
}

// denseAnswer answers the query with about size bytes that take 500 times as much once decoded: a
// HIP record (RFC 8005) whose servers all point to a name of the maximum length.
func denseAnswer(query []byte, end, size int) []byte {
	out := textAnswer(query, end, 0)
	binary.BigEndian.PutUint16(out[end+2:], dns.TypeHIP)
	rdata := len(out)
	out = append(out, 1, 2, 0, 1, 0, 0) // a HIT and a key of one byte each

	const labelLen = 62
	pointer := pointerFlag | uint16(len(out))
	for range 4 {
		out = append(out, labelLen)
		out = append(out, make([]byte, labelLen)...)
	}
	out = append(out, 0)

	for len(out) < size {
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
		if end >= minQueryLen && label != "silent" {
			_, _ = h.udp.WriteTo(udpResponse(query, end, label), from)
		}
	}
}

// udpResponse returns the response over UDP for the results of parseQuestion.
func udpResponse(query []byte, end int, label string) []byte {
	switch label {
	case "small":
		return textAnswer(query, end, smallResponse)
	case "dense":
		return denseAnswer(query, end, bigResponse)
	case "huge", "dense-huge":
		reply := slices.Clone(query[:end])
		binary.BigEndian.PutUint16(reply[2:], responseFlags|truncatedFlag)
		copy(reply[4:], []byte{0, 1, 0, 0, 0, 0, 0, 0}) // one question and no records
		return reply
	case "garbage":
		return garbage(query, end)
	default:
		return textAnswer(query, end, bigResponse)
	}
}

// tcpResponse is like udpResponse for TCP.
func tcpResponse(query []byte, end int, label string) []byte {
	switch label {
	case "huge":
		return textAnswer(query, end, hugeResponse)
	case "dense-huge":
		if query[lastDigit]%2 == 0 {
			return denseAnswer(query, end, denseResponse)
		}
		return denseAnswer(query, end, hugeResponse)
	default:
		return textAnswer(query, end, bigResponse)
	}
}

// garbage returns an invalid response whose kind depends on the name.
func garbage(query []byte, end int) []byte {
	const kinds = 12
	msg := textAnswer(query, end, smallResponse)
	switch (query[lastDigit-1] + query[lastDigit]) % kinds {
	case 0: // ends within a record
		msg = msg[:end+3]
	case 1: // another ID
		msg[0] ^= 0xff
	case 2: // another question
		msg[headerLen+1] ^= 1
	case 3: // announces 200 records
		msg[7] = 200
	case 4: // a name that points to itself
		msg[len(msg)-1]++
		msg[end+1] = byte(end)
	case 5: // only zeros
		msg = make([]byte, 1500)
	case 6: // an echo
		msg = query
	case 7: // shorter than a header
		msg = query[:5]
	case 8: // QR is clear
		msg[2] &^= 0x80
	case 9: // REFUSED, without a question
		msg[3] |= dns.RcodeRefused
		msg = msg[:headerLen]
	case 10: // RDLENGTH exceeds the message
		msg[end+10] = 0xff
	case 11: // an empty datagram
		msg = nil
	}
	return msg
}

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

// serveConn collects queries for 200 ms and then answers them in a burst.
func (h *hostile) serveConn(c net.Conn) {
	queries := make(chan []byte, 1024)
	h.wg.Go(func() { h.readQueries(c, queries) })
	defer func() {
		c.Close()
		for range queries { // until the reader has ended
		}
	}()

	for first := range queries {
		select {
		case <-time.After(200 * time.Millisecond):
		case <-h.ctx.Done():
			return
		}
		if err := answerBurst(c, first, queries); err != nil {
			return
		}
	}
}

// readQueries passes on a connection's queries, and closes the channel when the connection ends.
func (h *hostile) readQueries(c net.Conn, queries chan<- []byte) {
	defer close(queries)
	for {
		var length [2]byte
		if _, err := io.ReadFull(c, length[:]); err != nil {
			return
		}
		query := make([]byte, binary.BigEndian.Uint16(length[:]))
		if _, err := io.ReadFull(c, query); err != nil {
			return
		}
		h.received.Add(1)
		queries <- query
	}
}

// answerBurst answers query, and then the queued ones until none is left.
func answerBurst(c net.Conn, query []byte, queued <-chan []byte) error {
	for {
		end, label := parseQuestion(query)
		if end >= minQueryLen && label != "silent" {
			if _, err := c.Write(testbed.Frame(tcpResponse(query, end, label))); err != nil {
				return err
			}
		}
		if len(queued) == 0 {
			return nil
		}
		query = <-queued
	}
}

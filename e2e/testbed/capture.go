//go:build linux

package testbed

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"

	"github.com/miekg/dns"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// captureBuffer is the socket's receive buffer in bytes, enough for about 100,000
// queries and their responses between two calls of Queries.
const captureBuffer = 256 << 20

// Header lengths in bytes, without options (RFC 791, RFC 8200, RFC 768, RFC 9293).
const (
	ipv4HeaderLen = 20
	ipv6HeaderLen = 40
	udpHeaderLen  = 8
	tcpHeaderLen  = 20
)

// CapturedQuery is a query that arrived at a pod.
type CapturedQuery struct {
	Question
	Client netip.AddrPort
	TCP    bool
}

// Capture records the DNS queries that arrive at port 53 of a pod. Unlike a server's
// log it needs no configuration, works while the server hangs, and has recorded a
// query by the time its client has the response. It is safe for concurrent use.
type Capture struct {
	mu      sync.Mutex
	fd      int // packet socket; -1 once closed
	queries []CapturedQuery
	streams map[netip.AddrPort]*tcpStream
}

// tcpStream reassembles the client's side of a connection.
type tcpStream struct {
	next uint32 // expected sequence number
	data []byte // an incomplete message
}

// NewCapture starts a capture on the pod's interface. It ends with the testbed.
func NewCapture(p *Pod) (*Capture, error) {
	c := &Capture{fd: -1, streams: map[netip.AddrPort]*tcpStream{}}
	p.tb.captures = append(p.tb.captures, c)
	err := p.configure(podLink, func(link netlink.Link) (err error) {
		c.fd, err = unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
		if err != nil {
			return fmt.Errorf("open packet socket: %w", err)
		}
		all := binary.NativeEndian.Uint16([]byte{0, unix.ETH_P_ALL}) // in network byte order
		return errors.Join(
			unix.SetsockoptInt(c.fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, captureBuffer),
			unix.SetsockoptInt(c.fd, unix.SOL_PACKET, unix.PACKET_IGNORE_OUTGOING, 1),
			unix.Bind(c.fd, &unix.SockaddrLinklayer{Protocol: all, Ifindex: link.Attrs().Index}),
		)
	})
	return c, err
}

// Queries returns all queries so far, in order of arrival. It returns an error if
// the kernel has dropped packets since the previous call.
func (c *Capture) Queries() ([]CapturedQuery, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	buf := make([]byte, 1<<16)
	for {
		n, err := unix.Read(c.fd, buf)
		switch {
		case err == nil:
			c.addPacket(buf[:n])
		case errors.Is(err, unix.ENETDOWN): // reported once after the pod is unplugged
		case errors.Is(err, unix.EAGAIN):
			stats, err := unix.GetsockoptTpacketStats(c.fd, unix.SOL_PACKET, unix.PACKET_STATISTICS)
			if err == nil && stats.Drops > 0 {
				err = fmt.Errorf("the capture dropped %d packets: call Queries more often", stats.Drops)
			}
			return slices.Clone(c.queries), err
		default:
			return nil, fmt.Errorf("read captured packets: %w", err)
		}
	}
}

// addPacket parses an IP packet without options or extension headers.
func (c *Capture) addPacket(b []byte) {
	const ipv4WithoutOptions = 0x45 // version 4, and a header of 5 words
	var (
		source    netip.Addr
		protocol  byte
		transport []byte
	)
	switch {
	case len(b) >= ipv4HeaderLen+udpHeaderLen && b[0] == ipv4WithoutOptions:
		source = netip.AddrFrom4([4]byte(b[12:]))
		protocol = b[9]
		transport = b[ipv4HeaderLen:]
	case len(b) >= ipv6HeaderLen+udpHeaderLen && b[0]>>4 == 6:
		source = netip.AddrFrom16([16]byte(b[8:]))
		protocol = b[6]
		transport = b[ipv6HeaderLen:]
	default:
		return
	}

	sourcePort := binary.BigEndian.Uint16(transport)
	destinationPort := binary.BigEndian.Uint16(transport[2:])
	if destinationPort != dnsPort {
		return
	}
	client := netip.AddrPortFrom(source, sourcePort)
	switch {
	case protocol == unix.IPPROTO_UDP:
		c.addMessage(client, false, transport[udpHeaderLen:])
	case protocol == unix.IPPROTO_TCP && len(transport) >= tcpHeaderLen:
		c.addSegment(client, transport)
	}
}

// addSegment appends a TCP segment to its stream and skips retransmissions.
func (c *Capture) addSegment(client netip.AddrPort, b []byte) {
	const syn = 0x02
	seq := binary.BigEndian.Uint32(b[4:])
	dataOffset := int(b[12]>>4) * 4
	flags := b[13]
	payload := b[min(len(b), dataOffset):]

	if flags&syn != 0 {
		seq++
		c.streams[client] = &tcpStream{next: seq}
	}
	s := c.streams[client]
	if s == nil || seq != s.next {
		return
	}
	s.next += uint32(len(payload))
	s.data = append(s.data, payload...)

	for len(s.data) >= framePrefixLen {
		end := framePrefixLen + int(binary.BigEndian.Uint16(s.data))
		if len(s.data) < end {
			return
		}
		c.addMessage(client, true, s.data[framePrefixLen:end])
		s.data = s.data[end:]
	}
}

func (c *Capture) addMessage(client netip.AddrPort, tcp bool, b []byte) {
	var m dns.Msg
	if m.Unpack(b) == nil && !m.Response && len(m.Question) == 1 {
		q := Question{Name: dns.CanonicalName(m.Question[0].Name), Type: m.Question[0].Qtype}
		c.queries = append(c.queries, CapturedQuery{Question: q, Client: client, TCP: tcp})
	}
}

func (c *Capture) close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.fd >= 0 {
		_ = unix.Close(c.fd)
		c.fd = -1
	}
}

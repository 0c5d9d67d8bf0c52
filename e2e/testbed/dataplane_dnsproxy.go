//go:build linux

package testbed

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/sys/unix"
)

const (
	proxyTimeout = 10 * time.Second // for the server's reply; Cilium's default
	proxyDrain   = 10 * time.Second // for the queries that a replaced listener has queued
)

// DNSRule sends a pod's UDP packets for port 53 to a transparent DNS proxy on the node, like
// Cilium's rules.dns. As with toFQDNs, the addresses in the answers that the proxy relays become
// reachable for the pod. The proxy waits 10 s for the server, and sends nothing if that fails.
type DNSRule struct {
	// Allow is a lowercase substring of the names that are forwarded. "" allows all.
	Allow string
	// Rcode is the response to other names. 0 means REFUSED.
	Rcode int
	// AsNode forwards from an address of the node. Otherwise the proxy uses a connected socket with
	// the pod's address and port.
	AsNode bool
	// NewID forwards with a random ID instead of the query's.
	NewID bool
}

// dnsProxy enforces DNSRules. It drops what it cannot parse or send, as a network would.
type dnsProxy struct {
	agent   *nodeAgent
	running sync.WaitGroup

	mu        sync.Mutex
	closed    bool
	listeners []*net.UDPConn
	rules     map[netip.Addr]podRule
	sessions  map[proxyFlow]*proxySession
}

type podRule struct {
	DNSRule
	identity uint32
}

// proxyFlow holds the addresses of a query, after Service translation.
type proxyFlow struct{ pod, server netip.AddrPort }

// proxySession is the upstream socket of a flow, open while replies are outstanding. Concurrent
// queries, such as libc's for A and AAAA, must share it: they have the same addresses and ports.
type proxySession struct {
	conn    net.Conn
	pending map[uint16]uint16 // the pod's ID, by the forwarded ID
}

func newDNSProxy(a *nodeAgent) *dnsProxy {
	return &dnsProxy{agent: a, rules: map[netip.Addr]podRule{}, sessions: map[proxyFlow]*proxySession{}}
}

func (p *dnsProxy) setRule(pod *Pod, identity uint32, rule DNSRule) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, addr := range pod.addresses() {
		p.rules[addr] = podRule{DNSRule: rule, identity: identity}
	}
}

// listen opens a listener for each family, and retires the previous ones.
func (p *dnsProxy) listen() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	previous := p.listeners
	for _, addr := range p.agent.node.addresses {
		loopback := "[::1]:0"
		port := &p.agent.config.ProxyPort6
		if addr.Is4() {
			loopback = "127.0.0.1:0"
			port = &p.agent.config.ProxyPort4
		}
		var conn net.PacketConn
		err := p.agent.node.Do(func() (err error) {
			conn, err = (&net.ListenConfig{Control: transparent}).ListenPacket(context.Background(), "udp", loopback)
			return err
		})
		if err != nil {
			return fmt.Errorf("start the DNS proxy: %w", err)
		}
		listener := conn.(*net.UDPConn)
		*port = listener.LocalAddr().(*net.UDPAddr).AddrPort().Port()
		p.listeners = append(p.listeners, listener)
		p.running.Go(func() { p.serve(listener) })
	}
	err := p.agent.writeConfig()
	for _, l := range previous {
		_ = l.SetReadDeadline(time.Now().Add(proxyDrain)) // fails if an earlier restart has retired it
	}
	return err
}

// transparent lets a socket use foreign addresses, and routes its packets to the host device.
func transparent(network, _ string, c syscall.RawConn) error {
	level := unix.SOL_IPV6
	transparentOption := unix.IPV6_TRANSPARENT
	origDstOption := unix.IPV6_RECVORIGDSTADDR
	if network == "udp4" {
		level = unix.SOL_IP
		transparentOption = unix.IP_TRANSPARENT
		origDstOption = unix.IP_RECVORIGDSTADDR
	}
	var setErr error
	err := c.Control(func(fd uintptr) {
		setErr = errors.Join(
			unix.SetsockoptInt(int(fd), level, transparentOption, 1),
			unix.SetsockoptInt(int(fd), level, origDstOption, 1),
			unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_REUSEADDR, 1),
			unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_MARK, int(tcMarkMARK_FROM_PROXY)),
		)
	})
	return errors.Join(err, setErr)
}

// dial connects from any address, or from the node if from is the zero value.
func (p *dnsProxy) dial(from, to netip.AddrPort) (conn net.Conn, err error) {
	var d net.Dialer
	if from.IsValid() {
		d.LocalAddr = net.UDPAddrFromAddrPort(from)
		d.Control = transparent
	}
	err = p.agent.node.Do(func() error {
		conn, err = d.DialContext(context.Background(), "udp", to.String())
		return err
	})
	return conn, err
}

func (p *dnsProxy) serve(listener *net.UDPConn) {
	defer func() { _ = listener.Close() }()
	buf := make([]byte, dns.MaxMsgSize)
	oob := make([]byte, unix.CmsgSpace(unix.SizeofSockaddrInet6))
	for {
		n, oobLen, _, pod, err := listener.ReadMsgUDPAddrPort(buf, oob)
		if err != nil {
			return
		}
		if server, ok := originalDestination(oob[:oobLen]); ok {
			p.handleQuery(proxyFlow{pod: pod, server: server}, buf[:n])
		}
	}
}

func originalDestination(oob []byte) (netip.AddrPort, bool) {
	messages, err := unix.ParseSocketControlMessage(oob)
	if err != nil || len(messages) == 0 {
		return netip.AddrPort{}, false
	}
	addr, _ := unix.ParseOrigDstAddr(&messages[0])
	switch a := addr.(type) {
	case *unix.SockaddrInet4:
		return netip.AddrPortFrom(netip.AddrFrom4(a.Addr), uint16(a.Port)), true
	case *unix.SockaddrInet6:
		return netip.AddrPortFrom(netip.AddrFrom16(a.Addr), uint16(a.Port)), true
	}
	return netip.AddrPort{}, false
}

func (p *dnsProxy) handleQuery(flow proxyFlow, packed []byte) {
	p.mu.Lock()
	defer p.mu.Unlock()
	var query dns.Msg
	if p.closed || query.Unpack(packed) != nil || len(query.Question) != 1 {
		return
	}

	rule := p.rules[flow.pod.Addr()]
	if !strings.Contains(dns.CanonicalName(query.Question[0].Name), rule.Allow) {
		rcode := cmp.Or(rule.Rcode, dns.RcodeRefused)
		if refusal, err := new(dns.Msg).SetRcode(&query, rcode).Pack(); err == nil {
			p.respond(flow, refusal)
		}
		return
	}

	s, err := p.session(flow, rule.DNSRule)
	if err != nil {
		return
	}
	id := query.Id
	if rule.NewID {
		id = dns.Id()
	}
	s.pending[id] = query.Id
	binary.BigEndian.PutUint16(packed, id)
	_ = s.conn.SetReadDeadline(time.Now().Add(proxyTimeout))
	_, _ = s.conn.Write(packed)
}

// session returns the flow's session, which it opens if there is none. The caller holds p.mu.
func (p *dnsProxy) session(flow proxyFlow, rule DNSRule) (*proxySession, error) {
	if s := p.sessions[flow]; s != nil {
		return s, nil
	}
	from := flow.pod
	if rule.AsNode {
		from = netip.AddrPort{}
	}
	conn, err := p.dial(from, flow.server)
	if err != nil {
		return nil, err
	}
	s := &proxySession{conn: conn, pending: map[uint16]uint16{}}
	p.sessions[flow] = s
	p.running.Go(func() { p.relay(flow, s) })
	return s, nil
}

// relay passes the server's replies to the pod, until none is outstanding or the socket fails.
func (p *dnsProxy) relay(flow proxyFlow, s *proxySession) {
	buf := make([]byte, dns.MaxMsgSize)
	for done := false; !done; {
		n, err := s.conn.Read(buf)
		p.mu.Lock()
		if err == nil {
			p.handleReply(flow, s, buf[:n])
		}
		done = err != nil || len(s.pending) == 0
		if done {
			_ = s.conn.Close()
			delete(p.sessions, flow)
		}
		p.mu.Unlock()
	}
}

// handleReply makes the answer's addresses reachable before the pod learns of them.
func (p *dnsProxy) handleReply(flow proxyFlow, s *proxySession, packed []byte) {
	var reply dns.Msg
	if reply.Unpack(packed) != nil {
		return
	}
	id, ok := s.pending[reply.Id]
	if !ok {
		return
	}
	delete(s.pending, reply.Id)
	for _, rr := range reply.Answer {
		key := tcResolution{Identity: p.rules[flow.pod.Addr()].identity}
		switch rr := rr.(type) {
		case *dns.A:
			copy(key.Address.Bytes[:], rr.A.To16())
		case *dns.AAAA:
			copy(key.Address.Bytes[:], rr.AAAA)
		default:
			continue
		}
		if p.agent.maps.Resolved.Put(key, true) != nil {
			return
		}
	}
	binary.BigEndian.PutUint16(packed, id)
	p.respond(flow, packed)
}

// respond sends a message to the pod from the server's address.
func (p *dnsProxy) respond(flow proxyFlow, packed []byte) {
	if conn, err := p.dial(flow.server, flow.pod); err == nil {
		_, _ = conn.Write(packed)
		_ = conn.Close()
	}
}

// close closes all sockets and waits for their goroutines.
func (p *dnsProxy) close() {
	p.mu.Lock()
	p.closed = true
	for _, l := range p.listeners {
		_ = l.Close()
	}
	for _, s := range p.sessions {
		_ = s.conn.Close()
	}
	p.mu.Unlock()
	p.running.Wait()
}

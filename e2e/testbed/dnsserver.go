//go:build linux

package testbed

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/miekg/dns"
	"golang.org/x/sys/unix"
)

// ednsSize is the advertised UDP payload size, the same as CoreDNS's.
const ednsSize = 1232

// firstQueryTimeout is how long a new TCP connection may stay silent. A stalled host can exceed
// the default of 2 s.
const firstQueryTimeout = time.Minute

// Faults configures the failures of a DNSServer. The zero value is a healthy server.
type Faults struct {
	Delay        time.Duration // before each answer
	DelayAAAA    time.Duration // in addition, for that type
	Unresponsive bool          // queries are counted, never answered
	Truncate     bool          // UDP answers carry TC and no records
	Rcode        int           // if not 0, the rcode of every response
	Zone         string        // if set, the faults above apply only to its names
	// BlockUDP and BlockTCP drop packets to port 53 with a firewall rule.
	BlockUDP, BlockTCP bool
}

// Question is what a DNSServer counts.
type Question struct {
	Name string // lowercase and fully qualified
	Type uint16
}

// DNSServer is a fake CoreDNS. It answers from its zones, returns REFUSED for other
// names, and counts queries. It is safe for concurrent use.
type DNSServer struct {
	ns      *Namespace
	servers []*dns.Server
	serving sync.WaitGroup
	ctx     context.Context // done when the server closes: ends delayed answers
	cancel  context.CancelFunc

	zones  atomic.Pointer[[]*Zone]
	faults atomic.Pointer[Faults]

	mu     sync.Mutex
	counts map[Question]int
	udp    int
	tcp    int
}

// NewDNSServer serves UDP and TCP on each address in the namespace. The caller must
// close the server.
func NewDNSServer(ctx context.Context, ns *Namespace, zones []*Zone, addrs ...netip.AddrPort) (*DNSServer, error) {
	s := &DNSServer{ns: ns, counts: make(map[Question]int)}
	s.ctx, s.cancel = context.WithCancel(context.WithoutCancel(ctx))
	s.SetZones(zones...)
	s.faults.Store(&Faults{})
	for _, addr := range addrs {
		if err := s.listen(ctx, addr.String()); err != nil {
			return nil, errors.Join(err, s.Close())
		}
	}
	return s, nil
}

// listen opens both sockets of an address and serves them. The sockets are
// bound here, so queries wait in their queues even before the loops run.
func (s *DNSServer) listen(ctx context.Context, addr string) error {
	pc, err := s.ns.ListenPacket(ctx, "udp", addr)
	if err != nil {
		return err
	}
	if err := enlargeReceiveBuffer(pc); err != nil {
		return errors.Join(err, pc.Close())
	}
	if err := s.serve(&dns.Server{PacketConn: pc, UDPSize: ednsSize, Handler: s}); err != nil {
		return errors.Join(err, pc.Close())
	}
	l, err := s.ns.Listen(ctx, "tcp", addr)
	if err != nil {
		return err
	}
	// CoreDNS does not limit the queries of a connection either.
	overTCP := &dns.Server{Listener: l, MaxTCPQueries: -1, ReadTimeout: firstQueryTimeout, Handler: s}
	if err := s.serve(overTCP); err != nil {
		return errors.Join(err, l.Close())
	}
	return nil
}

// enlargeReceiveBuffer grows the receive buffer, so that drops at the fake server are not
// attributed to the code under test.
func enlargeReceiveBuffer(pc net.PacketConn) error {
	raw, err := pc.(*net.UDPConn).SyscallConn()
	if err != nil {
		return fmt.Errorf("enlarge the receive buffer: %w", err)
	}
	var setErr error
	err = raw.Control(func(fd uintptr) {
		setErr = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, receiveBuffer)
		if errors.Is(setErr, unix.EPERM) { // without privileges, net.core.rmem_max applies
			setErr = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_RCVBUF, receiveBuffer)
		}
	})
	if err := errors.Join(err, setErr); err != nil {
		return fmt.Errorf("enlarge the receive buffer: %w", err)
	}
	return nil
}

// serve runs one server until Close, and returns when it has started.
func (s *DNSServer) serve(server *dns.Server) error {
	started := make(chan error, 1)
	server.NotifyStartedFunc = func() { started <- nil }
	s.serving.Go(func() {
		if err := server.ActivateAndServe(); err != nil {
			select {
			case started <- err:
			default: // the socket failed after a successful start
			}
		}
	})
	if err := <-started; err != nil {
		return fmt.Errorf("serve DNS in %s: %w", s.ns, err)
	}
	s.servers = append(s.servers, server)
	return nil
}

// SetZones replaces the zones. The first zone that contains a name answers it.
func (s *DNSServer) SetZones(zones ...*Zone) { s.zones.Store(&zones) }

// SetFaults replaces the faults. Queries that are waiting already keep theirs.
func (s *DNSServer) SetFaults(f Faults) error {
	old := s.faults.Swap(&f)
	if old.BlockUDP == f.BlockUDP && old.BlockTCP == f.BlockTCP {
		return nil
	}
	return s.ns.Do(func() error { return writeFirewall(f.BlockUDP, f.BlockTCP) })
}

// firewallTable holds the rules for BlockUDP and BlockTCP.
const firewallTable = "testbed-firewall"

// writeFirewall drops queries in the calling thread's namespace.
func writeFirewall(udp, tcp bool) error {
	conn, err := nftables.New()
	if err != nil {
		return fmt.Errorf("connect to nftables: %w", err)
	}
	table := &nftables.Table{Name: firewallTable, Family: nftables.TableFamilyINet}
	conn.AddTable(table) // so that the deletion finds one
	conn.DelTable(table)
	conn.AddTable(table)
	input := conn.AddChain(&nftables.Chain{
		Name:     "input",
		Table:    table,
		Type:     nftables.ChainTypeFilter,
		Hooknum:  nftables.ChainHookInput,
		Priority: nftables.ChainPriorityFilter,
	})
	block := func(proto byte) {
		conn.AddRule(&nftables.Rule{Table: table, Chain: input, Exprs: []expr.Any{
			&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: unix.NFT_REG_1},
			equal([]byte{proto}),
			&expr.Payload{DestRegister: unix.NFT_REG_1, Base: expr.PayloadBaseTransportHeader, Offset: 2, Len: 2},
			equal([]byte{0, dnsPort}),
			&expr.Verdict{Kind: expr.VerdictDrop},
		}})
	}
	if udp {
		block(unix.IPPROTO_UDP)
	}
	if tcp {
		block(unix.IPPROTO_TCP)
	}
	if err := conn.Flush(); err != nil {
		return fmt.Errorf("program table %s: %w", firewallTable, err)
	}
	return nil
}

// ServeDNS answers one query.
func (s *DNSServer) ServeDNS(w dns.ResponseWriter, query *dns.Msg) {
	if len(query.Question) != 1 {
		return
	}
	_, overUDP := w.RemoteAddr().(*net.UDPAddr)
	s.count(query.Question[0], overUDP)
	faults := s.faults.Load()
	if faults.Zone != "" && !dns.IsSubDomain(faults.Zone, query.Question[0].Name) {
		faults = &Faults{}
	}
	if faults.Unresponsive {
		return
	}

	delay := faults.Delay
	if query.Question[0].Qtype == dns.TypeAAAA {
		delay += faults.DelayAAAA
	}
	if delay > 0 {
		wait := time.NewTimer(delay)
		defer wait.Stop()
		select {
		case <-wait.C:
		case <-s.ctx.Done():
			return
		}
	}

	reply := s.reply(query, faults)
	if overUDP {
		reply.Truncate(udpSize(query))
		if faults.Truncate {
			reply.Truncated = true
			reply.Answer = nil
			reply.Ns = nil
		}
	} else {
		reply.Compress = reply.Len() > dns.MaxMsgSize
	}
	_ = w.WriteMsg(reply) // the client may have disconnected
}

// reply builds the whole answer.
func (s *DNSServer) reply(query *dns.Msg, faults *Faults) *dns.Msg {
	reply := new(dns.Msg).SetReply(query)
	reply.RecursionAvailable = true
	if query.IsEdns0() != nil {
		reply.SetEdns0(ednsSize, false)
	}
	question := query.Question[0]
	if faults.Rcode != dns.RcodeSuccess {
		reply.Rcode = faults.Rcode
		return reply
	}
	for _, z := range *s.zones.Load() {
		if dns.IsSubDomain(z.origin, dns.CanonicalName(question.Name)) {
			reply.Authoritative = true
			z.answer(reply, question)
			return reply
		}
	}
	reply.Rcode = dns.RcodeRefused
	return reply
}

// udpSize returns the client's UDP payload limit (RFC 6891, section 6.2.3).
func udpSize(query *dns.Msg) int {
	if opt := query.IsEdns0(); opt != nil {
		return max(int(opt.UDPSize()), dns.MinMsgSize)
	}
	return dns.MinMsgSize
}

func (s *DNSServer) count(q dns.Question, overUDP bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.counts[Question{Name: dns.CanonicalName(q.Name), Type: q.Qtype}]++
	if overUDP {
		s.udp++
	} else {
		s.tcp++
	}
}

// Counts returns the number of queries for each question, over both transports.
func (s *DNSServer) Counts() map[Question]int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return maps.Clone(s.counts)
}

// Total returns the number of queries over each transport.
func (s *DNSServer) Total() (udp, tcp int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.udp, s.tcp
}

// Close closes the sockets and discards delayed responses. It is idempotent.
func (s *DNSServer) Close() error {
	s.cancel()
	var errs []error
	for _, server := range s.servers {
		errs = append(errs, server.Shutdown())
	}
	s.servers = nil
	s.serving.Wait()
	return errors.Join(errs...)
}

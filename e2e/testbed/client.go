//go:build linux

package testbed

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/miekg/dns"
)

// ClientConfig configures a PinnedClient.
type ClientConfig struct {
	Server   netip.AddrPort
	Interval time.Duration
	Timeout  time.Duration
	Queries  int // how many to send; 0 means until the context is done
	// Name returns the name of each A query. seq starts at 0.
	Name func(seq int) string
	// Observe, if set, is called with each outcome. Calls are serialized.
	Observe func(Outcome)
}

// PinnedClient sends UDP queries at a fixed interval from one source port, as Envoy's
// resolver does. It does not wait for earlier responses and does not retry.
type PinnedClient struct {
	Local netip.AddrPort // the socket's address

	cfg    ClientConfig
	socket *PinnedSocket

	mu       sync.Mutex
	timeline Timeline
}

// NewPinnedClient opens a socket in the namespace. The caller must close the client.
func NewPinnedClient(ctx context.Context, ns *Namespace, cfg ClientConfig) (*PinnedClient, error) {
	conn, err := ns.Dial(ctx, "udp", cfg.Server.String())
	if err != nil {
		return nil, err
	}
	return &PinnedClient{
		Local:  conn.LocalAddr().(*net.UDPAddr).AddrPort(),
		cfg:    cfg,
		socket: NewPinnedSocket(conn),
	}, nil
}

// Run sends queries until ctx is done or the configured number is reached, waits for
// those in flight, and returns all outcomes. It may be called once.
func (c *PinnedClient) Run(ctx context.Context) Timeline {
	var inFlight sync.WaitGroup
	tick := time.NewTicker(c.cfg.Interval)
	defer tick.Stop()
	for seq := 0; ctx.Err() == nil && (c.cfg.Queries == 0 || seq < c.cfg.Queries); seq++ {
		inFlight.Go(func() { c.query(context.WithoutCancel(ctx), seq) })
		select {
		case <-tick.C:
		case <-ctx.Done():
		}
	}
	inFlight.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	slices.SortFunc(c.timeline, func(a, b Outcome) int { return cmp.Compare(a.Seq, b.Seq) })
	return c.timeline
}

// query sends one query and records its outcome.
func (c *PinnedClient) query(ctx context.Context, seq int) {
	o := Outcome{Seq: seq, Name: c.cfg.Name(seq), Sent: time.Now()}
	ctx, cancel := context.WithTimeout(ctx, c.cfg.Timeout)
	defer cancel()
	query := new(dns.Msg).SetQuestion(o.Name, dns.TypeA)
	// Sequential IDs cannot collide among the queries in flight on one socket.
	query.Id = uint16(seq)
	o.Err = c.exchange(ctx, query)
	o.Took = time.Since(o.Sent)

	c.mu.Lock()
	defer c.mu.Unlock()
	c.timeline = append(c.timeline, o)
	if c.cfg.Observe != nil {
		c.cfg.Observe(o)
	}
}

// exchange sends query, and returns nil if it gets a positive response.
func (c *PinnedClient) exchange(ctx context.Context, query *dns.Msg) error {
	packed, err := query.Pack()
	if err != nil {
		return err
	}
	reply, err := c.socket.Exchange(ctx, packed)
	if err != nil {
		return err
	}
	return verify(query, reply)
}

// Close closes the client's socket; Run must have returned.
func (c *PinnedClient) Close() error { return c.socket.Close() }

// verify returns nil if packed is a positive response to query.
func verify(query *dns.Msg, packed []byte) error {
	var reply dns.Msg
	if err := reply.Unpack(packed); err != nil {
		return fmt.Errorf("unpack answer: %w", err)
	}
	switch {
	case !reply.Response, reply.Id != query.Id, len(reply.Question) != 1, reply.Question[0] != query.Question[0]:
		return ErrMismatch
	case reply.Rcode != dns.RcodeSuccess:
		return RcodeError(reply.Rcode)
	case len(reply.Answer) == 0:
		return ErrMismatch
	}
	return nil
}

// classify maps socket errors to ErrTimeout and ErrRefused.
func classify(err error) error {
	switch {
	case errors.Is(err, os.ErrDeadlineExceeded), errors.Is(err, context.DeadlineExceeded):
		return ErrTimeout
	case errors.Is(err, syscall.ECONNREFUSED):
		return ErrRefused
	}
	return err
}

// Exchange sends one packed query from a new socket in the namespace, over
// "udp" or "tcp", and returns the first answer with its id. The deadline is
// ctx's; a timeout is ErrTimeout, an ICMP or TCP refusal ErrRefused.
func Exchange(ctx context.Context, ns *Namespace, network string, server netip.AddrPort, query []byte) ([]byte, error) {
	conn, err := ns.Dial(ctx, network, server.String())
	if err != nil {
		return nil, classify(err)
	}
	defer func() { _ = conn.Close() }()

	// The zero time means no deadline.
	deadline, _ := ctx.Deadline()
	if err := conn.SetDeadline(deadline); err != nil {
		return nil, err
	}
	stop := context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Unix(1, 0)) })
	defer stop()

	reply, err := roundTrip(conn, strings.HasPrefix(network, "tcp"), query)
	if ctxErr := ctx.Err(); err != nil && errors.Is(ctxErr, context.Canceled) {
		err = ctxErr // not a timeout, although the deadline was used to end it
	}
	return reply, classify(err)
}

// framePrefixLen is the number of bytes that Frame adds.
const framePrefixLen = 2

// Frame prefixes a message with its length, for TCP (RFC 1035, section 4.2.2).
func Frame(message []byte) []byte {
	return append(binary.BigEndian.AppendUint16(nil, uint16(len(message))), message...)
}

// roundTrip writes the query and reads until an answer has its id.
func roundTrip(conn net.Conn, stream bool, query []byte) ([]byte, error) {
	wire := query
	if stream {
		wire = Frame(query)
	}
	if _, err := conn.Write(wire); err != nil {
		return nil, err
	}

	buf := make([]byte, dns.MaxMsgSize)
	for {
		n, err := readMessage(conn, stream, buf)
		if err != nil {
			return nil, err
		}
		if n >= 2 && buf[0] == query[0] && buf[1] == query[1] {
			return slices.Clip(buf[:n]), nil
		}
	}
}

func readMessage(conn net.Conn, stream bool, buf []byte) (int, error) {
	if !stream {
		return conn.Read(buf)
	}
	var size [framePrefixLen]byte
	if _, err := io.ReadFull(conn, size[:]); err != nil {
		return 0, err
	}
	return io.ReadFull(conn, buf[:binary.BigEndian.Uint16(size[:])])
}

// Query sends one EDNS query from a new socket and returns the response, whatever its
// rcode. It does not retry on truncation. Errors wrap those of [Exchange].
func Query(
	ctx context.Context, ns *Namespace, network string, server netip.AddrPort, name string, qtype uint16,
) (*dns.Msg, error) {
	query, err := new(dns.Msg).SetQuestion(dns.Fqdn(name), qtype).SetEdns0(ednsSize, false).Pack()
	if err != nil {
		return nil, fmt.Errorf("pack query for %s: %w", name, err)
	}
	packed, err := Exchange(ctx, ns, network, server, query)
	if err != nil {
		return nil, fmt.Errorf("query %v over %s for %s: %w", server, network, name, err)
	}
	reply := new(dns.Msg)
	if err := reply.Unpack(packed); err != nil {
		return nil, fmt.Errorf("unpack answer of %v for %s: %w", server, name, err)
	}
	return reply, nil
}

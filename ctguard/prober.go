package ctguard

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// Prober asks an endpoint whether it is alive, without any translation.
type Prober interface {
	// Probe returns nil as soon as the endpoint has answered anything, and an
	// error if it did not before the context's end. The error is ErrNotSent if it
	// says nothing of the endpoint.
	Probe(ctx context.Context, endpoint netip.AddrPort) error
}

// ErrNotSent says that a probe did not leave this machine in time, as without a free
// file descriptor, behind a firewall of its own, or stopped for a while.
var ErrNotSent = errors.New("probe not sent")

const (
	// probeTimeout bounds both attempts of a probe. It is many cluster round trips, but
	// short compared to the 10 s for which kube-proxy keeps flows to a dead endpoint.
	probeTimeout = 300 * time.Millisecond

	// probeRetryDelay is the delay before the second attempt, which covers a lost packet.
	probeRetryDelay = 100 * time.Millisecond

	// maxPeers is the number of other endpoints probed as a control.
	maxPeers = 2
)

// probeResult is the outcome of probing an endpoint.
type probeResult uint8

const (
	inconclusive probeResult = iota // no probe could be sent, or no peer answers either
	responsive
	unresponsive // the endpoint does not answer, but a peer does
)

// probeWithControl probes an endpoint and, if that fails, some of its peers.
func probeWithControl(ctx context.Context, p Prober, endpoint netip.AddrPort, peers []netip.AddrPort) probeResult {
	r := probeTwice(ctx, p, endpoint)
	if r == unresponsive && !anyAnswers(ctx, p, peers) {
		return inconclusive
	}
	return r
}

// probeTwice makes up to two attempts. It returns early if both fail, for example with
// ICMP port unreachable.
func probeTwice(ctx context.Context, p Prober, endpoint netip.AddrPort) probeResult {
	var probes sync.WaitGroup
	defer probes.Wait()
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	results := make(chan error, 2)
	send := func() { results <- p.Probe(ctx, endpoint) }
	probes.Go(send)
	second := time.NewTimer(probeRetryDelay)
	defer second.Stop()
	result := unresponsive
	for sent, failed := 1, 0; ; {
		// The attempts end with ctx. Selecting on ctx here could discard an answer that
		// arrived while this goroutine was descheduled.
		select {
		case err := <-results:
			if err == nil {
				return responsive
			}
			if errors.Is(err, ErrNotSent) {
				result = inconclusive
			}
			if failed++; failed == 2 {
				return result
			}
		case <-second.C:
		}
		if sent == 1 {
			sent = 2
			probes.Go(send)
		}
	}
}

// anyAnswers probes up to maxPeers endpoints in parallel and reports whether one
// answers.
func anyAnswers(ctx context.Context, p Prober, endpoints []netip.AddrPort) bool {
	rand.Shuffle(len(endpoints), func(i, j int) { endpoints[i], endpoints[j] = endpoints[j], endpoints[i] })
	var probes sync.WaitGroup
	defer probes.Wait()
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	results := make(chan error, maxPeers)
	some := endpoints[:min(len(endpoints), maxPeers)]
	for _, at := range some {
		probes.Go(func() { results <- p.Probe(ctx, at) })
	}
	for range some {
		if <-results == nil {
			return true
		}
	}
	return false
}

// UDPProber probes DNS servers with a query over UDP. Anything that comes
// back under the query's id is an answer: a server that refuses the question
// is alive. It implements [Prober].
type UDPProber struct {
	query []byte // with id 0
}

// NewUDPProber makes a prober that asks for the SOA record of name, which
// should be a zone that the servers answer from memory: the cluster's domain.
// Recursion is not desired, so that the server asks no other.
func NewUDPProber(name string) (*UDPProber, error) {
	// RFC 1035, 4.1.1: no flags, one question.
	q := []byte{0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0}
	if name = strings.TrimSuffix(name, "."); name != "" {
		for label := range strings.SplitSeq(name, ".") {
			if label == "" || len(label) > 63 {
				return nil, fmt.Errorf("probe name %q: label of %d bytes", name, len(label))
			}
			q = append(q, byte(len(label)))
			q = append(q, label...)
		}
	}
	if len(q) > 12+254 {
		return nil, fmt.Errorf("probe name %q: longer than 255 bytes", name)
	}
	const typeSOA, classIN = 6, 1
	return &UDPProber{append(q, 0, 0, typeSOA, 0, classIN)}, nil
}

// Probe implements [Prober]. An ICMP error from the endpoint's host ends it
// early.
func (p *UDPProber) Probe(ctx context.Context, endpoint netip.AddrPort) error {
	var d net.Dialer
	conn, err := d.DialContext(ctx, "udp", endpoint.String())
	if err != nil {
		return fmt.Errorf("probe %v: %w", endpoint, unsent(err))
	}
	defer func() { _ = conn.Close() }()
	// The past: whatever waits returns at once.
	defer context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Unix(1, 0)) })()

	id := uint16(rand.Uint32())
	query := append([]byte(nil), p.query...)
	binary.BigEndian.PutUint16(query, id)
	if _, err := conn.Write(query); err != nil {
		return fmt.Errorf("probe %v: %w", endpoint, unsent(err))
	}
	if err := awaitAnswer(conn, id); err != nil {
		return fmt.Errorf("probe %v: %w", endpoint, err)
	}
	return nil
}

// unsent is err as [ErrNotSent], unless it says something of the endpoint.
func unsent(err error) error {
	for _, theirs := range []error{unix.ECONNREFUSED, unix.EHOSTUNREACH, unix.ENETUNREACH} {
		if errors.Is(err, theirs) {
			return err
		}
	}
	return fmt.Errorf("%w: %w", ErrNotSent, err)
}

// awaitAnswer reads until there is an answer or the connection's deadline is
// over. What has come by then counts, also if this process was held up.
func awaitAnswer(conn net.Conn, id uint16) error {
	var buf [512]byte
	for last := false; ; {
		n, err := conn.Read(buf[:])
		if errors.Is(err, os.ErrDeadlineExceeded) && !last {
			// Past its deadline, a connection does not look.
			last = true
			if err := conn.SetReadDeadline(time.Now().Add(time.Millisecond)); err != nil {
				return err
			}
			continue
		}
		if err != nil {
			return err
		}
		const header, response = 12, 0x80
		if n >= header && binary.BigEndian.Uint16(buf[:]) == id && buf[2]&response != 0 {
			return nil
		}
	}
}

//go:build linux

package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"runtime"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/bench/internal/proc"
	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// pairedResult holds the figures of operations that take microseconds. A host's speed drifts by
// more than the variants differ, so they take turns in many short rounds, and each figure is a
// median over the rounds.
type pairedResult struct {
	podPacket, loopbackPacket, bulkWrite, smallWrite overhead

	hitRate float64 // per second
	hitCPU  float64 // ns, of client and cache
}

// A pairedMeasurement compares the nodes of a scenario after their workload. Both slices are
// indexed by variant.
type pairedMeasurement func(ctx context.Context, nodes []*node, results []result) error

// cost is the mean time of an operation in one round, in nanoseconds.
type cost struct{ cpu, elapsed float64 }

// trial is an operation on one node.
type trial struct {
	run     func() error
	sockets []io.Closer
	cache   *testbed.Process // if not nil, its CPU time counts too
	warmups int              // untimed operations before each turn, which refill the CPU's caches
}

// time repeats the operation. The kernel runs the node's programs and rules within the sender's
// system call, so the calling thread's CPU time includes them. The caller must have locked the
// thread.
func (t *trial) time(repeats int) (cost, error) {
	for range t.warmups {
		if err := t.run(); err != nil {
			return cost{}, err
		}
	}
	before, err := t.cpu()
	start := time.Now()
	for i := 0; i < repeats && err == nil; i++ {
		err = t.run()
	}
	elapsed := time.Since(start)
	after, cpuErr := t.cpu()
	mean := cost{
		cpu:     float64(after-before) / float64(repeats),
		elapsed: float64(elapsed) / float64(repeats),
	}
	return mean, cmp.Or(err, cpuErr)
}

func (t *trial) cpu() (time.Duration, error) {
	thread, err := proc.ThreadCPU()
	if t.cache == nil || err != nil {
		return thread, err
	}
	cache, err := proc.CPU(t.cache.Pid())
	return thread + cache, err
}

// trialTimeout bounds all rounds of a trial, in case a packet is lost.
const trialTimeout = 30 * time.Second

// dial connects a socket that is closed with the trial.
func (t *trial) dial(ctx context.Context, ns *testbed.Namespace, network string, addr fmt.Stringer) (net.Conn, error) {
	conn, err := ns.Dial(ctx, network, addr.String())
	if err != nil {
		return nil, err
	}
	t.sockets = append(t.sockets, conn)
	return conn, conn.SetDeadline(time.Now().Add(trialTimeout))
}

// A preparer opens the sockets of a trial and sets its operation.
type preparer func(context.Context, *node, *trial) error

// takeTurns returns the costs of a trial, by node and round. It keeps replacing the sockets,
// because two connections can differ by a few percent for as long as they last.
func takeTurns(ctx context.Context, nodes []*node, rounds, repeats int, prepare preparer) ([][]cost, error) {
	costs := make([][]cost, len(nodes))
	for len(costs[0]) < rounds {
		if err := appendRounds(ctx, costs, nodes, repeats, prepare); err != nil {
			return nil, err
		}
	}
	return costs, nil
}

// appendRounds uses one set of sockets for as many rounds as there are nodes. Their order is
// random, because the cost of a turn depends on the one before it.
func appendRounds(ctx context.Context, costs [][]cost, nodes []*node, repeats int, prepare preparer) error {
	trials := make([]trial, len(nodes))
	defer func() {
		for _, t := range trials {
			for _, s := range t.sockets {
				_ = s.Close()
			}
		}
	}()
	for i, n := range nodes {
		if err := prepare(ctx, n, &trials[i]); err != nil {
			return fmt.Errorf("%v: %w", n.variant, err)
		}
	}

	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	for range nodes {
		for _, i := range rand.Perm(len(nodes)) {
			c, err := trials[i].time(repeats)
			if err := cmp.Or(err, ctx.Err()); err != nil {
				return fmt.Errorf("%v: %w", nodes[i].variant, err)
			}
			costs[i] = append(costs[i], c)
		}
	}
	return nil
}

// pairedMedian returns the median over the rounds of f, which compares a node's cost with that
// without a cache.
func pairedMedian(costs [][]cost, v int, f func(c, base cost) float64) float64 {
	var values []float64
	for round, c := range costs[v] {
		values = append(values, f(c, costs[noCache][round]))
	}
	return median(values)
}

// sendDatagram prepares to send and receive a small datagram of an established flow.
func sendDatagram(ctx context.Context, t *trial, from, to *testbed.Namespace, addr netip.Addr) error {
	sink, err := to.ListenPacket(ctx, "udp", netip.AddrPortFrom(addr, 0).String())
	if err != nil {
		return err
	}
	t.sockets = append(t.sockets, sink)
	source, err := t.dial(ctx, from, "udp", sink.LocalAddr())
	if err != nil {
		return err
	}

	payload := make([]byte, 64)
	t.run = func() error {
		if _, err := source.Write(payload); err != nil {
			return err
		}
		_, err := sink.(io.Reader).Read(payload) // ReadFrom would allocate
		return err
	}
	if err := sink.SetDeadline(time.Now().Add(trialTimeout)); err != nil {
		return err
	}
	// One datagram in each direction makes the flow established.
	err = t.run()
	_, replyErr := sink.WriteTo(payload, source.LocalAddr())
	return errors.Join(err, replyErr)
}

// sendStream prepares to move a block of size bytes over TCP between two pods. One thread writes
// and reads in turn, so that it pays for the whole path.
func sendStream(size int) preparer {
	return func(ctx context.Context, n *node, t *trial) error {
		listener, err := n.pods[1].Listen(ctx, "tcp", netip.AddrPortFrom(n.pods[1].IP4, 0).String())
		if err != nil {
			return err
		}
		t.sockets = append(t.sockets, listener)
		source, err := t.dial(ctx, n.pods[0].Namespace, "tcp", listener.Addr())
		if err != nil {
			return err
		}
		sink, err := listener.Accept()
		if err != nil {
			return err
		}
		t.sockets = append(t.sockets, sink)

		block := make([]byte, size)
		t.run = func() error {
			if _, err := source.Write(block); err != nil {
				return err
			}
			_, err := io.ReadFull(sink, block)
			return err
		}
		// Nobody reads during a write, so the block must fit in the send buffer.
		return errors.Join(source.(*net.TCPConn).SetWriteBuffer(2*size), sink.SetDeadline(time.Now().Add(trialTimeout)))
	}
}

// hitsInFlight is how many queries the client sends before it reads their responses.
const hitsInFlight = 32

// measureHits measures how fast one pod gets answers for cached names. Without a cache, they come
// from CoreDNS's.
func measureHits(ctx context.Context, nodes []*node, results []result) error {
	first, err := nodes[dnsguard].scrape(ctx)
	if err != nil {
		return err
	}
	const (
		rounds  = 24
		repeats = 50
	)
	costs, err := takeTurns(ctx, nodes, rounds, repeats, sendHits)
	if err != nil {
		return err
	}
	for v := range results {
		results[v].paired = pairedResult{
			hitRate: pairedMedian(costs, v, func(c, _ cost) float64 {
				return hitsInFlight * float64(time.Second) / c.elapsed
			}),
			hitCPU: pairedMedian(costs, v, func(c, _ cost) float64 { return c.cpu / hitsInFlight }),
		}
	}
	last, err := nodes[dnsguard].scrape(ctx)
	results[dnsguard].countResponses(first, last)
	return cmp.Or(err, last.checkOverload(first, rounds*repeats*hitsInFlight))
}

// sendHits prepares to query hitsInFlight external names from one socket. Only the first round has
// misses.
func sendHits(ctx context.Context, n *node, t *trial) error {
	conn, err := t.dial(ctx, n.pods[0].Namespace, "udp", n.DNS.Addr(true))
	if err != nil {
		return err
	}
	queries := make([][]byte, hitsInFlight)
	for i := range queries {
		queries[i], err = new(dns.Msg).SetQuestion(fmt.Sprintf("h%d.new.example.com.", i), dns.TypeA).Pack()
		if err != nil {
			return err
		}
	}
	address := netip.MustParseAddr(uniqueAddress).AsSlice()
	response := make([]byte, dns.MinMsgSize)
	t.cache = n.cache
	t.run = func() error {
		for _, q := range queries {
			if _, err := conn.Write(q); err != nil {
				return err
			}
		}
		for range queries {
			size, err := conn.Read(response)
			if err != nil {
				return err
			}
			if !bytes.Contains(response[:size], address) {
				return fmt.Errorf("the response %x lacks the address %s", response[:size], uniqueAddress)
			}
		}
		return nil
	}
	return nil
}

package main

import (
	"errors"
	"math"
	"net"
	"net/netip"
	"time"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// packetCosts holds how long it takes to send a datagram that is not DNS. The kernel runs the node's
// programs and rules within the sender's system call.
type packetCosts struct{ pod, loopback time.Duration }

// measurePackets returns each node's best of many short rounds. The nodes take turns, so that a slow
// phase of the host affects them alike.
func measurePackets(nodes []*node) ([]packetCosts, error) {
	const rounds = 200
	costs := make([]packetCosts, len(nodes))
	for i := range costs {
		costs[i] = packetCosts{math.MaxInt64, math.MaxInt64}
	}
	for range rounds {
		for i, n := range nodes {
			pod, err1 := sendTime(n.pods[0].Namespace, n.pods[1].Namespace, n.pods[1].IP4)
			loopback, err2 := sendTime(n.Node.Namespace, n.Node.Namespace, netip.MustParseAddr("127.0.0.1"))
			if err := errors.Join(err1, err2); err != nil {
				return nil, err
			}
			costs[i] = packetCosts{min(costs[i].pod, pod), min(costs[i].loopback, loopback)}
		}
	}
	return costs, nil
}

// sendTime returns the mean time of sending a datagram to a socket that does not read it.
func sendTime(from, to *testbed.Namespace, addr netip.Addr) (time.Duration, error) {
	const packets = 500
	var sink, source *net.UDPConn
	if err := to.Do(func() (err error) { sink, err = net.ListenUDP("udp", &net.UDPAddr{IP: addr.AsSlice()}); return err }); err != nil {
		return 0, err
	}
	defer func() { _ = sink.Close() }()
	if err := from.Do(func() (err error) { source, err = net.DialUDP("udp", nil, sink.LocalAddr().(*net.UDPAddr)); return err }); err != nil {
		return 0, err
	}
	defer func() { _ = source.Close() }()
	payload, start := make([]byte, 64), time.Now()
	for range packets {
		if _, err := source.Write(payload); err != nil {
			return 0, err
		}
	}
	return time.Since(start) / packets, nil
}

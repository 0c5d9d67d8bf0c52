package upstream

import (
	"context"
	"net"
	"sync/atomic"
	"time"

	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/internal/probe"
)

// outcome is what an attempt reports to its exchange. All but endpointAlive end the attempt.
type outcome uint8

const (
	pending       outcome = iota // nothing yet
	positive                     // NOERROR with data
	negative                     // NXDOMAIN or NODATA
	errorResponse                // SERVFAIL, REFUSED, ...
	ednsRejected                 // an error that the OPT record may have caused
	referral                     // the server does not recurse
	truncated                    // TC is set
	mismatched                   // malformed, or with the wrong ID or question
	networkError                 // ICMP error, reset or local failure
	poolBusy                     // not sent: no pooled connection became idle
	endpointAlive                // the flow probe was answered
)

type event struct {
	attempt  *attempt
	outcome  outcome
	response Response
	err      error
}

// attempt is one transmission of a query. A goroutine waits for the response and reports it.
type attempt struct {
	x      *exchange
	target *target
	path   *path
	query  []byte
	udp    net.Conn // nil over TCP
	probe  atomic.Pointer[flowProbe]

	// Owned by the exchange's goroutine.
	result event
	spent  [numKinds]int // the tokens spent on the target up to this attempt
}

// flowProbe is an SOA query on the socket of an unanswered attempt. It shares the attempt's conntrack
// entry and reaches the same endpoint, so it distinguishes a slow name from a dead endpoint.
type flowProbe struct {
	query probe.Query
	sent  time.Time
}

// maxDatagram is above the EDNS size that we advertise. A longer response fails to parse and is
// fetched over TCP.
const maxDatagram = 1500

func (a *attempt) report(e event) {
	e.attempt = a
	select {
	case a.x.events <- e:
	case <-a.x.ctx.Done():
	}
}

// sendUDP sends the query from a new socket, which the exchange closes when it ends. Until then no
// other attempt can get the same port.
func (a *attempt) sendUDP() {
	sent := a.path.countQuery()
	conn, err := a.path.dial(a.x.ctx)
	if err == nil {
		a.udp = conn
		_, err = conn.Write(a.query)
	}
	if err != nil {
		go a.report(event{outcome: networkError, err: err})
		return
	}
	go func() { a.report(a.receiveUDP(sent)) }()
}

func (a *attempt) receiveUDP(sent time.Time) event {
	buf := make([]byte, maxDatagram)
	for {
		n, err := a.udp.Read(buf)
		if err != nil {
			return event{outcome: networkError, err: err}
		}
		p := a.probe.Load()
		if p == nil || !dnswire.IsResponseTo(buf[:n], p.query) {
			return a.received(buf[:n], sent)
		}
		a.path.observe(clusterName, dnswire.Rcode(buf), p.sent)
		a.report(event{outcome: endpointAlive})
	}
}

func (a *attempt) sendFlowProbe() {
	p := &flowProbe{query: probe.NewQuery(a.path.server.zone), sent: a.path.countQuery()}
	a.probe.Store(p)
	_, _ = a.udp.Write(p.query) // handled like a lost probe
}

// sendTCP sends the query on a pooled connection. If none becomes idle within poolWait, it reports
// poolBusy or, if UDP is not an option, opens a connection for this query alone.
func (a *attempt) sendTCP(udpAllowed bool) {
	ctx, cancel := context.WithCancel(a.x.ctx)
	defer cancel()
	var pool chan<- job
	var wait time.Duration
	if a.path.pool != nil {
		pool, wait = a.path.pool.jobs[a.target.class], poolWait
	}
	// Keep offering the job to the pool while dialing: the dial hangs if the conntrack table is full.
	dedicated := make(chan job)
	dialFailed := make(chan error, 1)
	timeout := time.After(wait)
	for {
		select {
		case pool <- a.roundTrip:
		case dedicated <- a.roundTrip:
		case err := <-dialFailed:
			a.report(event{outcome: networkError, err: err})
		case <-timeout:
			if !udpAllowed {
				go a.serveDedicated(ctx, dedicated, dialFailed)
				continue
			}
			a.report(event{outcome: poolBusy})
		case <-ctx.Done():
		}
		return
	}
}

// serveDedicated opens a connection and runs at most one job on it.
func (a *attempt) serveDedicated(ctx context.Context, jobs <-chan job, failed chan<- error) {
	a.x.tcpSlot.Do(func() { a.x.client.admitTCP(a.x.ctx) })
	if ctx.Err() != nil {
		return
	}
	conn, err := a.path.dial(ctx)
	if err != nil {
		a.path.countQuery()
		failed <- err
		return
	}
	context.AfterFunc(a.x.ctx, func() { _ = conn.Close() })
	select {
	case run := <-jobs:
		_ = run(conn) // the job reports its own error
	case <-ctx.Done():
	}
}

// roundTrip is the attempt's job. On a pooled connection it outlives the exchange, so that a late
// response does not cost the connection.
func (a *attempt) roundTrip(conn net.Conn) error {
	sent := a.path.countQuery()
	wire, err := roundTripTCP(conn, a.query, a.x.f.config.Timeouts.Total)
	e := event{outcome: networkError, err: err}
	if err == nil {
		e = a.received(wire, sent)
	}
	a.report(e)
	return e.err
}

// received parses a message and updates the path's health and statistics.
func (a *attempt) received(wire []byte, sent time.Time) event {
	resp := Response{Server: a.path.addr, Transport: a.path.transport}
	size := expandedLen(wire)
	if size > maxExpanded || !dnswire.IsResponseTo(wire, a.query) { // a wrong guess must end UDP at once
		return a.mismatch()
	}
	if size > largeResponse {
		arrived := time.Now()
		resp.decoding = a.x.f.decoding
		release, ok := a.x.client.admitDecoding(a.x.ctx, resp.decoding)
		if !ok {
			return event{outcome: pending} // the exchange times out
		}
		defer release()
		sent = sent.Add(time.Since(arrived)) // the wait is not the server's latency
	}
	outcome, msg := parse(wire, a.query)
	if outcome == mismatched {
		return a.mismatch()
	}
	if outcome == referral && a.target.isService {
		outcome = negative // a delegation in one of its zones, which clients also get during fail-open
	}
	a.path.count(func(s *PathStats) { s.Latency.Observe(time.Since(sent)) })
	a.path.observe(a.target.class, dnswire.Rcode(wire), sent)
	if msg != nil {
		resp.Rcode = msg.Rcode
	}
	if outcome == positive || outcome == negative {
		resp.Wire = wire
		if resp.decoding == nil {
			resp.msg = msg
		}
	}
	return event{outcome: outcome, response: resp}
}

func (a *attempt) mismatch() event {
	a.path.count(func(s *PathStats) { s.Mismatched++ })
	return event{outcome: mismatched, err: errMismatched}
}

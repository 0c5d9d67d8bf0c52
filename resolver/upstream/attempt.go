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
	truncated                    // either, with TC set
	blocked                      // an error response that says that the name is blocked
	errorResponse                // SERVFAIL, REFUSED, ...
	ednsRejected                 // an error that the OPT record may have caused
	referral                     // the server does not recurse
	mismatched                   // malformed, or with the wrong ID or question
	notSent                      // no descriptor, no route, or dropped by the node's netfilter
	networkError                 // ICMP error, reset or closed connection
	endpointAlive                // the flow probe, or a response that waits for decoding, has arrived
)

type event struct {
	attempt  *attempt
	outcome  outcome
	response Response
	err      error
}

// attempt is one transmission of a query. A goroutine waits for the response and reports it.
type attempt struct {
	x         *exchange
	target    *target
	path      *path
	query     []byte
	sent      time.Time
	charged   bool // a retry on this target has been charged to the budget
	pipelined bool
	udp       net.Conn // nil over TCP
	probe     atomic.Pointer[flowProbe]

	// Owned by the exchange's goroutine.
	result   event
	endpoint liveness
	hedged   bool
}

// liveness is what is known about the endpoint behind an unanswered attempt.
type liveness uint8

const (
	unknown liveness = iota
	alive
	presumedDead // so the attempt has been hedged
)

// flowProbe is an SOA query on the socket of an attempt. It shares the attempt's conntrack entry and
// reaches the same endpoint, so it distinguishes a slow name from a dead endpoint.
type flowProbe struct {
	query probe.Query
	sent  time.Time
}

// maxDatagram is above the EDNS size that we normally advertise. A longer response fails to parse
// and is fetched over TCP.
const maxDatagram = 1500

func (a *attempt) pending() bool { return a.result.outcome == pending }

func (a *attempt) report(e event) {
	e.attempt = a
	select {
	case a.x.events <- e:
	case <-a.x.ctx.Done():
	}
}

// needsProbe reports whether the name could be slow, and no flow probe has been sent yet.
func (a *attempt) needsProbe() bool {
	return a.target.class == externalName && a.udp != nil && a.probe.Load() == nil
}

func (a *attempt) newProbe() probe.Query {
	a.path.countQuery()
	p := &flowProbe{query: probe.NewQuery(a.target.Zone), sent: time.Now()}
	a.probe.Store(p)
	return p.query
}

func (a *attempt) sendProbe() {
	_, _ = a.udp.Write(a.newProbe()) // an error is handled like a lost probe
}

// sendUDP sends the query from a new socket, which the exchange closes when it ends. Until then no
// other attempt can get the same port.
func (a *attempt) sendUDP() {
	a.path.countQuery()
	conn, err := a.path.dial(a.x.ctx)
	if err == nil {
		a.udp = conn
		_, err = conn.Write(a.query)
	}
	if err != nil {
		go a.report(event{outcome: notSent, err: err})
		return
	}
	buf := make([]byte, max(maxDatagram, a.x.udpSize))
	go a.receive(func() ([]byte, error) {
		n, err := conn.Read(buf)
		return buf[:n], err
	})
}

// sendTCP sends the query on a new connection, which is closed when the exchange ends. CoreDNS
// handles the queries of a connection sequentially, so a flow probe has to go first.
func (a *attempt) sendTCP() {
	a.path.countQuery()
	var frames []byte
	if a.target.Service && a.target.class == externalName {
		frames = appendFrame(frames, a.newProbe())
	}
	go func() {
		conn, err := a.path.dial(a.x.ctx)
		if err == nil {
			context.AfterFunc(a.x.ctx, func() { _ = conn.Close() })
			_, err = conn.Write(appendFrame(frames, a.query))
		}
		if err != nil {
			a.report(event{outcome: networkError, err: err})
			return
		}
		a.receive(func() ([]byte, error) { return readFrame(conn) })
	}()
}

// sendPipelined sends the query on the server's pipelined connection, if that accepts it.
func (a *attempt) sendPipelined(mayQueue bool) bool {
	c := a.target.connection.send(a.query, mayQueue)
	if c == nil {
		return false
	}
	a.path, a.pipelined = c.path, true
	go a.receive(func() ([]byte, error) { return c.wait(a.x.ctx) })
	return true
}

// receive reports the response, and before it that to the flow probe.
func (a *attempt) receive(read func() ([]byte, error)) {
	for {
		wire, err := read()
		p := a.probe.Load()
		switch {
		case err != nil:
			a.report(event{outcome: networkError, err: err})
		case p != nil && dnswire.IsResponseTo(wire, p.query):
			a.observe(clusterName, wire, time.Since(p.sent))
			a.report(event{outcome: endpointAlive})
			continue
		default:
			a.report(a.received(wire))
		}
		return
	}
}

// observe passes on what a response shows about its server. REFUSED from the Service is no sign of
// health: a CoreDNS acl may refuse every query of the node. Nor is an established connection.
func (a *attempt) observe(c class, wire []byte, rtt time.Duration) {
	a.path.observe(c, rtt)
	if a.target.Service && dnswire.Rcode(wire) == dnswire.RcodeRefused {
		a.suspect()
	} else if !a.pipelined {
		a.x.f.health.Responded(a.path.Path, a.sent)
	}
}

// suspect reports that a new flow may have failed.
func (a *attempt) suspect() {
	if !a.pipelined {
		a.x.f.health.Suspect(a.path.Path)
	}
}

// received parses a message.
func (a *attempt) received(wire []byte) event {
	resp, rtt := Response{Server: a.path.Addr, Transport: a.path.Transport, from: a.target.server}, time.Since(a.sent)
	size := expandedLen(wire)
	if size > maxExpanded || !dnswire.IsResponseTo(wire, a.query) { // a wrong guess must end UDP at once
		return a.mismatch()
	}
	a.observe(a.target.class, wire, rtt)
	if size > largeResponse {
		a.report(event{outcome: endpointAlive})
		resp.decoding = a.x.f.decoding
		release, ok := a.x.client.admitDecoding(a.x.ctx, resp.decoding)
		if !ok {
			return event{outcome: pending} // the exchange has ended
		}
		defer release()
	}
	outcome, msg := parse(wire, a.query)
	switch {
	case outcome == mismatched, outcome == truncated && a.path.Transport == TCP:
		return a.mismatch()
	case outcome == referral && a.target.Service:
		outcome = negative // a delegation in one of its zones, which clients also get during fail-open
	case outcome == truncated:
		wire, _ = msg.Pack() // without an incomplete last record; nil counts as an invalid response
	}
	a.path.count(func(s *PathStats) { s.Latency.Observe(rtt) })
	resp.Rcode, resp.Truncated = msg.Rcode, outcome == truncated
	if outcome == blocked {
		resp.Block = blockReason(msg)
	}
	if outcome == positive || outcome == negative || outcome == truncated {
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

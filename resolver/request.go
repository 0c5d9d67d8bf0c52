package resolver

import (
	"net/netip"
	"time"
)

// Transport is the protocol over which a query arrived.
type Transport uint8

// The transports.
const (
	UDP Transport = iota
	TCP
	numTransports
)

// String returns "udp" or "tcp".
func (t Transport) String() string { return [numTransports]string{"udp", "tcp"}[t] }

// Request is one client query. [Resolver.Resolve] retains neither it nor Msg.
type Request struct {
	Msg       []byte     // the DNS message, without a TCP length prefix
	Client    netip.Addr // selects the search list and is charged for upstream queries
	Transport Transport
	// Keepalive is the idle timeout reported to TCP clients that request it (RFC 7828).
	Keepalive time.Duration
	// CacheOnly forbids upstream queries on the client's behalf, including prefetch, and new cache
	// entries. Fresh and stale answers, including those that follow from the Services, are still
	// served.
	CacheOnly bool
	// Recheck, if not nil, is called before a query fails because of CacheOnly. It must not block,
	// and must call done once, after about a second at most. If the client is allowed, the query is
	// forwarded.
	Recheck func(done func(allowed bool))
	// Reinject says when the caller prefers sending the query on to kube-dns to an error.
	Reinject ReinjectPolicy
	// Held is how long the caller has already held the query. It counts against [ReinjectAfter].
	Held time.Duration
	// Answered, if not nil, reports whether kube-dns has responded to the query since it was
	// reinjected early. It must not block, and may be called after the query has ended.
	Answered func() bool
	// Defer is called once, before Resolve returns, if and only if the result is Pending.
	// This lets callers copy their buffers for misses only. It must not call the Resolver.
	Defer func() Responder
}

// ReinjectAfter is how long a reinjectable query may be pending before it is also sent to kube-dns.
// It is above the latency of most external names, and leaves a margin to the 0.5 s by which a
// lookup may be later than without dnsguard. See docs/design/early-reinjection.md.
const ReinjectAfter = 300 * time.Millisecond

// ReinjectPolicy selects the failures that may end with the action Reinject; a stale answer is
// usually preferred. Unless [Forwarder.ServiceAgrees], a name is reinjected only while its own
// servers are down, with CacheOnly, or if the Resolver itself declines it.
type ReinjectPolicy uint8

// The policies. Each includes the previous one.
const (
	ReinjectNever       ReinjectPolicy = iota // sockets: answer stale or SERVFAIL instead
	ReinjectUnavailable                       // every Reason except ReasonRefused
	ReinjectRefused                           // also REFUSED: an acl may refuse only the node
)

// Responder completes a Pending query, at the latest 2 s after the Forwarder's timeout.
type Responder interface {
	// Respond is called exactly once with the action Reply or Reinject, from another goroutine and
	// possibly before Resolve has returned. Calls with ReinjectEarly may precede or race with that
	// one, and may repeat: the Responder must reinject a query only once. It must not block or
	// retain res.Msg. It reports whether the reply was the first response that the client was sent;
	// any other is not observed.
	Respond(res Result) (first bool)
}

// ResponderFunc adapts a function to a Responder.
type ResponderFunc func(Result) bool

// Respond calls f.
func (f ResponderFunc) Respond(res Result) bool { return f(res) }

// Result tells the caller what to do with a query.
type Result struct {
	Action Action
	Msg    []byte // Reply: the response
	Rcode  uint16 // Reply
	Source Source // Reply
	Reason Reason // Reinject
}

// Action is what the caller has to do with a query.
type Action uint8

// The actions.
const (
	Drop          Action = iota // not a DNS query: send nothing
	Reply                       // send Result.Msg
	Pending                     // the Responder will be called
	Reinject                    // send the query on to kube-dns
	ReinjectEarly               // the same, but it remains pending
)

// Source is where a response came from.
type Source uint8

// The sources.
const (
	SourceCache    Source = iota // a fresh cache entry
	SourceStale                  // an expired cache entry (RFC 8767), or what follows from one or from the Services
	SourceUpstream               // an upstream query, or its recent failure (RFC 9520)
	SourceLocal                  // an error of our own: a malformed query, overload
	NumSources
)

// String returns the source's name.
func (s Source) String() string {
	return [NumSources]string{"cache", "stale", "upstream", "local"}[s]
}

// Reason is why a query is to be reinjected.
type Reason uint8

// The reasons.
const (
	ReasonNone      Reason = iota
	ReasonOverload         // no in-flight slot for this client, or no socket
	ReasonUnusable         // no usable response from the upstream, and nothing is cached
	ReasonCacheOnly        // Request.CacheOnly, and nothing is cached
	ReasonShutdown         // Shutdown or FailPending
	ReasonRefused          // kube-dns refused the node; see ReinjectRefused
)

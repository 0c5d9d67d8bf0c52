package upstream

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"github.com/dnsguard/dnsguard/internal/dnswire"
)

// pool is a set of equivalent servers, any of which may get an attempt. The Service is alone in its
// pool, because kube-proxy chooses among its endpoints.
type pool struct {
	servers []*server // never empty
	rtos    [numLatencyClasses]rto
	spare   atomic.Pointer[spare] // nil until one has been opened; only the Service has one
}

func (p *pool) isService() bool { return p.servers[0].Service }

// maxAttempts limits the attempts that an exchange makes faster than a stub resolver.
func (p *pool) maxAttempts() int {
	if p.isService() {
		return 19 // with one of two endpoints broken, 2 queries in a million never reach the other
	}
	return 3 * len(p.servers) // RFC 9520 section 3.1
}

// acceptsFlows reports whether any path that protocol allows is up.
func (p *pool) acceptsFlows(protocol Protocol) bool {
	return slices.ContainsFunc(p.servers, func(s *server) bool { return s.acceptsFlows(protocol) })
}

// reachable reports whether a server is expected to respond, on a new flow or the spare connection.
func (p *pool) reachable(protocol Protocol) bool {
	if p.acceptsFlows(protocol) {
		return true
	}
	return protocol.allows(TCP) && p.spare.Load().ready()
}

// latencyClass separates queries whose latencies differ by orders of magnitude.
type latencyClass uint8

const (
	clusterName  latencyClass = iota // answered from the server's memory
	externalName                     // may be forwarded or resolved recursively

	numLatencyClasses
)

func (p *pool) latencyOf(q *Query) latencyClass {
	if p.isService() && !q.External && dnswire.IsSubdomain(q.Name, p.servers[0].Zones[0]) {
		return clusterName
	}
	return externalName
}

// nextServer returns the server for a new attempt: the one with the lowest penalty and, in a tie, a
// random one or the first.
func (x *exchange) nextServer() *server {
	servers := x.pool.servers
	if len(servers) > 1 && !x.f.config.Ordered {
		servers = slices.Clone(servers)
		rand.Shuffle(len(servers), func(i, j int) { servers[i], servers[j] = servers[j], servers[i] })
	}
	return slices.MinFunc(servers, func(a, b *server) int { return cmp.Compare(x.penalty(a), x.penalty(b)) })
}

// The penalties of a server. A pending attempt may only have been lost, so it counts less than a
// failed one.
const (
	avoidedPenalty = 1
	pendingPenalty = 2 // for each attempt
	failedPenalty  = 4 // likewise
	downPenalty    = 1000
)

// penalty rates how unlikely s is to answer the next attempt.
func (x *exchange) penalty(s *server) (penalty int) {
	if !s.acceptsFlows(x.protocol) {
		penalty += downPenalty
	}
	if s.avoided() {
		penalty += avoidedPenalty
	}
	penalty += pendingPenalty * x.countTo(s, pending)
	penalty += failedPenalty * x.countTo(s, errorResponse, referral, notSent, networkError)
	return penalty
}

// hasUnaskedServer reports whether a server that is up has had no attempt.
func (x *exchange) hasUnaskedServer() bool {
	return slices.ContainsFunc(x.pool.servers, func(s *server) bool {
		asked := slices.ContainsFunc(x.attempts, func(a *attempt) bool { return a.path.server == s })
		return !asked && s.acceptsFlows(x.protocol)
	})
}

// markOvertaken records which other servers were asked before the attempt that got the answer.
func (x *exchange) markOvertaken(answered *attempt) {
	answered.path.server.overtaken.Store(nil)
	for _, a := range x.before(answered) {
		if a.path.server != answered.path.server {
			a.path.server.overtaken.Store(new(time.Now()))
		}
	}
}

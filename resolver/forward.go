package resolver

import (
	"bytes"
	"errors"
	"math"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/resolver/cache"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

// forward performs a flight's upstream query and stores the result.
func (r *Resolver) forward(f *flight) outcome {
	s, now := f.settings, r.cache.Now()
	r.storeMu.RLock()
	current, kind := r.cache.Peek(f.key, now)
	usable := isFresh(kind) && !r.scanning
	r.storeMu.RUnlock()
	if usable && !f.prefetch && f.query.Subnet == nil {
		return outcome{entry: current, source: SourceCache} // stored since the client's miss
	}
	if s.suppressesAAAA(f.query) {
		return r.store(f, noData(f.query))
	}
	// A prefetch has no waiters until the current entry expires.
	defer time.AfterFunc(max(r.staleAfter(f, now), current.TTL(now)), func() { r.serveStale(f) }).Stop()

	q := f.query
	q.Unneeded = func() bool { return r.flights.answeredElsewhere(f) }
	q.Refetching = func(truncated upstream.Response) { r.offerTruncated(f, truncated) }
	resp, err := s.Forwarder.Exchange(r.ctx, q)
	switch {
	case err != nil && r.ctx.Err() != nil:
		return declined(ReasonShutdown, textShutdown)
	case err != nil:
		return r.exchangeFailed(f, err)
	case resp.Block != 0 && !resp.Fallback:
		return r.storeBlock(f, resp)
	case resp.Rcode != dns.RcodeSuccess && resp.Rcode != dns.RcodeNameError:
		return r.storeFailure(f, f.rcodeFailure(resp))
	case r.hidesFailure(f, resp):
		return r.storeFailure(f, servFail(dnswire.EDEOther, "upstream could not resolve the target of the alias"))
	case resp.Fallback:
		if o, ok := r.anyCached(f.key, r.cache.Now()); ok {
			return o
		}
	}
	var o outcome
	if err := resp.Decode(func(m *dns.Msg) {
		if resp.Truncated || resp.Fallback {
			o = r.passOn(f, m)
		} else {
			o = r.store(f, m)
		}
		o.subnet = subnetOption(f.query.Subnet, m)
	}); err != nil {
		o.failure = servFail(dnswire.EDEInvalidData, err.Error())
	}
	if o.failed() {
		return r.storeFailure(f, o.failure)
	}
	return o
}

// offerTruncated limits the wait for a second fetch, for the clients whose buffers could not hold its
// result anyway. They get the truncated response instead, as they would have from kube-dns.
func (r *Resolver) offerTruncated(f *flight, resp upstream.Response) {
	var o outcome
	_ = resp.Decode(func(m *dns.Msg) { // an invalid one leaves o failed
		o = r.passOn(f, m.Copy())
		o.subnet = subnetOption(f.query.Subnet, m)
	})
	if o.failed() {
		return
	}
	time.AfterFunc(ReinjectAfter, func() {
		r.complete(r.flights.take(f, func(q *query) bool { return q.Transport == UDP && q.header.UDPSize <= dnswire.UDPSize }), o)
	})
}

// store packs a response and puts it in the cache, unless it is for one client's subnet, has been
// invalidated, or StaleOnly is set. The kernel gets a copy only if the question is not new: see [KernelCache].
func (r *Resolver) store(f *flight, m *dns.Msg) outcome {
	r.storeMu.RLock()
	defer r.storeMu.RUnlock()
	now, policy := r.cache.Now(), f.settings.CachePolicy
	if f.query.Subnet != nil || r.settings.Load().StaleOnly {
		return entryOutcome(cache.Pack(f.key, m, now, policy), SourceUpstream)
	}
	if f.since.next != nil {
		// Invalidate was called during the flight. Pack a copy to check its CNAME targets too.
		if o := entryOutcome(cache.Pack(f.key, m.Copy(), now, policy), SourceUpstream); o.failed() || o.entry.Matches(f.invalidated) {
			return o
		}
	}
	_, replaces := r.anyCached(f.key, now)
	e, stored := r.cache.Put(f.key, m, now, policy)
	if stored && replaces {
		r.putKernelLocked(f.query, e, now)
	}
	return entryOutcome(e, SourceUpstream)
}

// passOn packs a response for the flight's waiters alone, with the upstream's TTLs and order.
func (r *Resolver) passOn(f *flight, m *dns.Msg) outcome {
	unchanged := cache.Fixed(cache.TTLPolicy{Positive: math.MaxInt64, Negative: math.MaxInt64})
	unchanged.Rotate = func([]byte) bool { return false }
	truncated := m.Truncated
	m.Truncated = false // or the cache would reject it
	o := entryOutcome(cache.Pack(f.key, m, r.cache.Now(), unchanged), SourceUpstream)
	o.truncated = truncated
	return o
}

// entryOutcome returns the outcome for a new entry. A zero entry means that the cache
// rejected the response.
func entryOutcome(e cache.Entry, source Source) outcome {
	o := outcome{entry: e, source: source}
	if o.failed() {
		o.failure = servFail(dnswire.EDEInvalidData, "upstream: invalid response")
	}
	return o
}

// The classes of query for which a name can fail separately.
const (
	udpClients cache.Scope = 1 << iota
	udpThrottled
	tcpClients
	tcpThrottled
)

// failureScope returns the queries that would fail if such a query does. Only one transport may work
// behind CoreDNS, and a throttled client's failure may be due to its own limits.
func failureScope(tcp, throttled bool) cache.Scope {
	switch {
	case tcp && throttled:
		return tcpThrottled
	case tcp:
		return tcpClients | tcpThrottled
	case throttled:
		return udpThrottled
	}
	return udpClients | udpThrottled
}

// storeFailure caches a name's failure for a few seconds (RFC 9520). An outage of the whole
// upstream is not cached, so that it ends as soon as the upstream recovers.
func (r *Resolver) storeFailure(f *flight, failure cache.Failure) outcome {
	r.storeMu.RLock()
	defer r.storeMu.RUnlock()
	// A failure inherits from the previous one, which a running scan may be about to remove.
	outdated := r.scanning || f.invalidated(string(f.query.Name))
	if f.query.Subnet == nil && !outdated && !f.settings.Forwarder.Down(f.query.Name) {
		failure.Scope = failureScope(f.query.TCP, f.throttled)
		r.cache.PutFailure(f.key, failure, r.cache.Now())
	}
	return outcome{source: SourceUpstream, failure: failure}
}

// storeBlock removes the answer for a name that the upstream now blocks, so that it is not served stale.
// The kernel's copy is about to expire, if it has not.
func (r *Resolver) storeBlock(f *flight, resp upstream.Response) outcome {
	if f.query.Subnet == nil {
		r.cache.Remove(f.key)
	}
	failure := f.rcodeFailure(resp)
	failure.EDE = resp.Block
	return r.storeFailure(f, failure)
}

func servFail(ede uint16, text string) cache.Failure {
	return cache.Failure{Rcode: dnswire.RcodeServFail, EDE: ede, Text: text}
}

// exchangeFailed returns the outcome of a flight that got no response.
func (r *Resolver) exchangeFailed(f *flight, err error) outcome {
	switch e, ok := errors.AsType[*upstream.Error](err); {
	case !ok:
		return r.storeFailure(f, servFail(dnswire.EDENetworkError, err.Error()))
	case e.Reason == upstream.Local: // the query was never sent, so the name has not failed
		return outcome{source: SourceLocal, reason: ReasonOverload, failure: servFail(e.EDE())}
	case e.Reason == upstream.Network, r.flights.answeredElsewhere(f): // the path has failed, not the name
		return outcome{source: SourceUpstream, failure: servFail(e.EDE())}
	default:
		failure := servFail(e.EDE())
		failure.Unconfirmed = e.Reason == upstream.Timeout
		return r.storeFailure(f, failure)
	}
}

// rcodeFailure passes an error response on as the client would have received it from kube-dns.
// Two cases concern only our own hop and become SERVFAIL: extended rcodes such as BADCOOKIE, and
// a bare REFUSED from any other server.
func (f *flight) rcodeFailure(resp upstream.Response) cache.Failure {
	rcode, viaService := resp.Rcode, f.settings.Forwarder.ViaService(f.query.Name)
	failure := servFail(dnswire.EDEOther, "upstream "+resp.Server.String()+" answered "+dns.RcodeToString[rcode])
	failure.Unconfirmed = resp.Unconfirmed
	if rcode < dns.RcodeBadVers && (rcode != dns.RcodeRefused || viaService || resp.Fallback || resp.Block != 0) {
		failure.Rcode = uint16(rcode)
	}
	if viaService {
		limits := f.settings.CachePolicy.TTL(f.query.Name)
		failure.Stale = limits.Stale
		// The last error overrides the fallback. A passing failure must not do so for a whole day.
		if rcode != dns.RcodeServerFailure || !f.settings.Forwarder.HasFallback(f.query.Name) {
			failure.OutageStale = limits.OutageStale
		}
	}
	return failure
}

// subnetOption returns the client's subnet option with the scope that the upstream reported
// (RFC 7871 section 7.2.2), or nil unless both sent the option.
func subnetOption(requested []byte, m *dns.Msg) []byte {
	const scopeOffset = 3
	if opt := m.IsEdns0(); opt != nil && requested != nil {
		for _, option := range opt.Option {
			if subnet, ok := option.(*dns.EDNS0_SUBNET); ok {
				value := bytes.Clone(requested)
				value[scopeOffset] = subnet.SourceScope
				return value
			}
		}
	}
	return nil
}

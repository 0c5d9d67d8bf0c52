package resolver

import (
	"bytes"
	"context"
	"errors"
	"net/netip"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/resolver/cache"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

// slowAfter leaves the receiver of OnSlow time to probe kube-dns and reinject the query well
// before musl's first retransmission at 2.5 s.
const slowAfter = 700 * time.Millisecond

// OnSlow sets a function that is called for each client that is waiting when a query to kube-dns
// has been unanswered for 700 ms. It must not be nil or block.
func (r *Resolver) OnSlow(f func(client netip.Addr)) { r.onSlow.Store(&f) }

// forward performs a flight's upstream query and stores the result.
func (r *Resolver) forward(f *flight) outcome {
	s, now := f.settings, r.cache.Now()
	r.storeMu.RLock() // wait for a running invalidation
	current, kind := r.cache.Peek(f.key, now)
	r.storeMu.RUnlock()
	if isFresh(kind) && !f.prefetch && f.query.Subnet == nil {
		return outcome{entry: current, source: SourceCache} // stored since the client's miss
	}
	if s.suppressesAAAA(f.query) {
		return r.store(f, noData(f.query))
	}
	if _, stale := r.cache.Stale(f.key, now); stale || f.prefetch {
		// A prefetch has no waiters until the current entry expires.
		defer time.AfterFunc(max(s.StaleAfter, current.TTL(now)), func() { r.serveStale(f) }).Stop()
	}
	if report := r.onSlow.Load(); report != nil && s.Forwarder.ViaService(f.query.Name) {
		defer time.AfterFunc(slowAfter, func() {
			for _, client := range r.flights.clients(f) {
				(*report)(client)
			}
		}).Stop()
	}

	resp, err := r.exchange(f)
	switch {
	case err != nil && r.ctx.Err() != nil:
		return declined(ReasonShutdown, textShutdown)
	case err != nil:
		return r.exchangeFailed(f, err)
	case resp.Rcode != dns.RcodeSuccess && resp.Rcode != dns.RcodeNameError:
		return r.storeFailure(f, rcodeFailure(resp, s.Forwarder.ViaService(f.query.Name)))
	}
	var o outcome
	if err := resp.Decode(func(m *dns.Msg) {
		o = r.store(f, m)
		o.subnet = subnetOption(f.query.Subnet, m)
	}); err != nil {
		o.failure = servFail(dnswire.EDEInvalidData, err.Error())
	}
	if o.failed() {
		return r.storeFailure(f, o.failure)
	}
	return o
}

// recoveryPoll is short compared with the interval of the forwarder's health checks.
const recoveryPoll = 100 * time.Millisecond

// exchange calls the Forwarder, which fails at once while kube-dns is unusable. A stall of a second
// or two is enough for that, and after an immediate SERVFAIL libc would use up its retries within
// a millisecond. So the flight waits for a recovery as long as it has clients without a fallback.
func (r *Resolver) exchange(f *flight) (upstream.Response, error) {
	s, start := f.settings, time.Now()
	resp, err := s.Forwarder.Exchange(r.ctx, f.query)
	e, ok := errors.AsType[*upstream.Error](err)
	if !ok || e.Reason != upstream.Unusable {
		return resp, err
	}
	ctx, cancel := context.WithDeadline(r.ctx, start.Add(s.Timeout))
	defer cancel()
	for time.Since(start) < s.Timeout/2 && ctx.Err() == nil {
		if !s.Forwarder.Down(f.query.Name) {
			return s.Forwarder.Exchange(ctx, f.query)
		}
		_, cached := r.anyCached(f.key, r.cache.Now())
		taken, remaining := r.flights.takeIf(f, func(q *query) bool { return cached || q.reinjectable(s) })
		r.complete(taken, r.exchangeFailed(f, err))
		if remaining == 0 {
			break
		}
		time.Sleep(recoveryPoll)
	}
	return resp, err
}

// serveStale answers a flight's waiters from the expired entry while the flight continues.
func (r *Resolver) serveStale(f *flight) {
	if e, ok := r.cache.Stale(f.key, r.cache.Now()); ok {
		r.complete(r.flights.takeOverdue(f), outcome{entry: e, source: SourceStale})
	}
}

// store packs a response and puts it in the cache and the kernel, unless it is for one client's
// subnet or has been invalidated.
func (r *Resolver) store(f *flight, m *dns.Msg) outcome {
	r.storeMu.RLock()
	defer r.storeMu.RUnlock()
	now, policy := r.cache.Now(), f.settings.CachePolicy
	if f.query.Subnet != nil {
		return entryOutcome(cache.Pack(f.key, m, now, policy), SourceUpstream)
	}
	if f.since.next != nil {
		// Invalidate was called during the flight. Pack a copy to check its CNAME targets too.
		if o := entryOutcome(cache.Pack(f.key, m.Copy(), now, policy), SourceUpstream); o.failed() || o.entry.Matches(f.invalidated) {
			return o
		}
	}
	e, stored := r.cache.Put(f.key, m, now, policy)
	if stored {
		r.putKernelLocked(f.query, e, now)
	}
	return entryOutcome(e, SourceUpstream)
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

// storeFailure caches a name's failure for a few seconds (RFC 9520). An outage of the whole
// upstream is not cached, so that it ends as soon as the upstream recovers.
func (r *Resolver) storeFailure(f *flight, failure cache.Failure) outcome {
	r.storeMu.RLock()
	defer r.storeMu.RUnlock()
	if f.query.Subnet == nil && !f.invalidated(string(f.query.Name)) && !f.settings.Forwarder.Down(f.query.Name) {
		failure.Throttled = f.throttled
		r.cache.PutFailure(f.key, failure, r.cache.Now())
	}
	return outcome{source: SourceUpstream, failure: failure}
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
	case e.Reason == upstream.Unusable:
		return outcome{source: SourceUpstream, reason: ReasonUnusable, failure: servFail(e.EDE())}
	default:
		return r.storeFailure(f, servFail(e.EDE()))
	}
}

// rcodeFailure passes an error response on as the client would have received it from kube-dns.
// Two cases concern only our own hop and become SERVFAIL: extended rcodes such as BADCOOKIE, and
// REFUSED from any other server.
func rcodeFailure(resp upstream.Response, viaService bool) cache.Failure {
	rcode := resp.Rcode
	f := servFail(dnswire.EDEOther, "upstream "+resp.Server.String()+" answered "+dns.RcodeToString[rcode])
	if rcode < dns.RcodeBadVers && (rcode != dns.RcodeRefused || viaService) {
		f.Rcode = uint16(rcode) //nolint:gosec // 4 bits
	}
	return f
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

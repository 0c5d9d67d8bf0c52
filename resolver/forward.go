package resolver

import (
	"bytes"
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
	current, kind := r.cache.Peek(f.target.key, now)
	usable := isFresh(kind) && !r.scanning
	r.storeMu.RUnlock()
	if usable && !f.prefetch && f.target.Subnet == nil {
		return outcome{entry: current, source: SourceCache} // stored since the client's miss
	}
	if s.suppressesAAAA(f.target.Query) {
		return r.store(f, noData(f.target.Query))
	}
	// A prefetch has no waiters until the current entry expires.
	defer time.AfterFunc(max(r.staleAfter(f, now), current.TTL(now)), func() { r.onStaleTimer(f) }).Stop()

	q := f.target.Query
	q.Unneeded = func() bool { return r.flights.answeredElsewhere(f) }
	q.Refetching = func(truncated upstream.Response) { r.offerTruncated(f, truncated) }
	resp, err := s.Forwarder.Exchange(r.ctx, q)
	switch {
	case err != nil && r.ctx.Err() != nil:
		return shuttingDown()
	case err != nil:
		return r.exchangeFailed(f, err)
	case resp.Block != 0 && !resp.Fallback:
		return r.storeBlock(f, resp)
	case resp.Rcode != dns.RcodeSuccess && resp.Rcode != dns.RcodeNameError:
		return r.storeFailure(f, f.rcodeFailure(resp))
	case r.hidesFailure(f, resp):
		return r.storeFailure(f, servFail(dnswire.EDEOther, "upstream could not resolve the target of the alias"))
	case resp.Fallback:
		if o, ok := r.anyCached(f.target.key, r.cache.Now()); ok {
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
		o.subnet = subnetOption(f.target.Subnet, m)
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
		o.subnet = subnetOption(f.target.Subnet, m)
	})
	if o.failed() {
		return
	}
	time.AfterFunc(ReinjectAfter, func() {
		r.resume(r.flights.take(f, func(q *query) bool { return q.Transport == UDP && q.header.UDPSize <= dnswire.UDPSize }), stateResult, o)
	})
}

// store packs a response and puts it in the cache, unless it is for one client's subnet, has been
// invalidated, or StaleOnly is set. The kernel gets a copy only if the question is not new: see [KernelCache].
func (r *Resolver) store(f *flight, m *dns.Msg) outcome {
	r.storeMu.RLock()
	defer r.storeMu.RUnlock()
	now, policy := r.cache.Now(), f.settings.CachePolicy
	if f.target.Subnet != nil || r.settings.Load().StaleOnly {
		return upstreamAnswer(cache.Pack(f.target.key, m, now, policy))
	}
	if f.since.next != nil {
		// Invalidate was called during the flight. Pack a copy to check its CNAME targets too.
		if o := upstreamAnswer(cache.Pack(f.target.key, m.Copy(), now, policy)); o.failed() || o.entry.Matches(f.invalidated) {
			return o
		}
	}
	_, replaces := r.anyCached(f.target.key, now)
	e, stored := r.cache.Put(f.target.key, m, now, policy)
	if stored && replaces {
		r.putKernelLocked(&f.target, e, now)
	}
	return upstreamAnswer(e)
}

// passOn packs a response for the flight's waiters alone, with the upstream's TTLs and order.
func (r *Resolver) passOn(f *flight, m *dns.Msg) outcome {
	unchanged := cache.Fixed(cache.TTLPolicy{Positive: math.MaxInt64, Negative: math.MaxInt64})
	unchanged.Rotate = func([]byte) bool { return false }
	truncated := m.Truncated
	m.Truncated = false // or the cache would reject it
	o := upstreamAnswer(cache.Pack(f.target.key, m, r.cache.Now(), unchanged))
	o.truncated = truncated
	return o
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

package resolver

import (
	"net/netip"
	"slices"
	"time"

	"github.com/dnsguard/dnsguard/resolver/cache"
	"github.com/dnsguard/dnsguard/resolver/search"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

// Search is what is done for clients that go through search lists.
type Search struct {
	Policy *search.Policy
	// Types are the qtypes for which it is done: A and AAAA, and others at will.
	Types []uint16
	// Lookahead has a client's certain next steps asked with the one that it asks.
	Lookahead bool
	Clients   map[netip.Addr]*search.List // nil: the client's list is not known
	// Namespaces are the cluster's.
	Namespaces search.Namespaces
}

// lookAhead asks what the client of a question that is asked upstream now will
// certainly ask next. Each later step of its search is then a hit, or joins the
// question under way.
func (r *Resolver) lookAhead(client netip.Addr, q upstream.Query, now time.Duration) {
	s := r.settings.Load().Search
	if s == nil || !s.Lookahead || !slices.Contains(s.Types, q.Type) {
		return
	}
	asked := func(name []byte) bool {
		_, kind := r.cache.Peek(keyOf(named(q, name)), now)
		return kind != cache.Miss
	}
	for _, name := range s.Policy.Ahead(s.Clients[client], q.Name, s.Namespaces, asked) {
		r.askAhead(named(q, name), now)
	}
}

// askAhead asks a question for the cache, if there is room.
func (r *Resolver) askAhead(q upstream.Query, now time.Duration) {
	key := keyOf(q)
	_, kind := r.cache.Peek(key, now)
	if kind == cache.Miss && r.startAhead(key, false, func() upstream.Query { return q }) {
		r.ahead.Add(1)
	}
}

// prefetch renews an entry that is about to expire, unless its question is failing.
func (r *Resolver) prefetch(c *counters, key []byte, now time.Duration, question func() upstream.Query) {
	_, failing := r.cache.Failure(key, now)
	if !failing && r.settings.Load().Prefetch && r.startAhead(key, true, question) {
		c.prefetches.Add(1)
	}
}

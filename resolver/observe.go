package resolver

import (
	"net/netip"
	"time"
)

// Event describes a response that was sent to a client.
type Event struct {
	Client netip.Addr
	// Name is in wire form, in the client's case, and empty if the query was malformed. It is
	// valid only during the call to the observer.
	Name    []byte
	Type    uint16
	Rcode   uint16
	Source  Source
	Latency time.Duration // time spent waiting for the upstream; 0 for an immediate reply
	Error   string        // the cause of a failure, if known
}

// Observe sets the function that is called for every response, except those of the kernel cache.
// It is called concurrently on the query path, and must not be nil or block.
func (r *Resolver) Observe(f func(Event)) { r.observer.Store(&f) }

func (r *Resolver) observe(q *query, o *outcome, rcode uint16, latency time.Duration) {
	observer := r.observer.Load()
	if observer == nil || q.uncounted {
		return
	}
	(*observer)(Event{
		Client:  q.Client,
		Name:    q.header.Name(q.Msg),
		Type:    q.header.Type,
		Rcode:   rcode,
		Source:  o.source,
		Latency: latency,
		Error:   o.failure.Text,
	})
}

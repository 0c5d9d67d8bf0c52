package ctguard

import (
	"context"
	"errors"
	"iter"
)

// ErrEventsLost means that the event socket overflowed. The subscription remains
// usable, but the table must be dumped to find the missed flows.
var ErrEventsLost = errors.New("conntrack events lost")

// Table is the conntrack table of one network namespace. Package ctnetlink implements
// it, and package ctguardtest provides a fake.
type Table interface {
	// Flows dumps the table and yields its UDP flows, of all zones and IP families, in no
	// particular order. An error ends the sequence; flows may then be missing or duplicated.
	Flows(ctx context.Context) iter.Seq2[Flow, error]

	// Delete removes the entry with f's reply tuple and zone, and reports whether there was
	// one. It is not an error if the flow has expired or now points to another endpoint.
	Delete(ctx context.Context, f Flow) (deleted bool, err error)
}

// Events is a source of conntrack events.
type Events interface {
	// Subscribe starts reporting new UDP flows to the given destination ports. It covers
	// every flow created after it returns.
	Subscribe(ports []uint16) (Subscription, error)
}

// Subscription reports new flows.
type Subscription interface {
	// Next waits for the next new flow. After ErrEventsLost it can be called
	// again; after Close it returns net.ErrClosed; any other error is final.
	Next() (Flow, error)

	// Close ends the subscription and unblocks Next.
	Close() error
}

// Host provides the node's settings.
type Host interface {
	// Settings reads the current settings. It is called every 10 s.
	Settings() (Settings, error)
}

// Settings are the parts of a node's configuration that the guard depends on. The zero value
// describes a node with the kernel's defaults.
type Settings struct {
	// Timeouts are the kernel's; zero means [DefaultTimeouts].
	Timeouts Timeouts

	// IPVS is set if kube-proxy runs in IPVS mode.
	IPVS bool

	// NoEvents is set if the kernel sends no conntrack events. Subscribing succeeds even then.
	NoEvents bool
}

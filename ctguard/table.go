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

	// Delete removes flows by reply tuple and zone. It is not an error if a flow no
	// longer exists or now points to another endpoint. removed[i] reports whether
	// flows[i] was deleted. Some flows may be deleted despite an error.
	Delete(ctx context.Context, flows []Flow) (removed []bool, err error)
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

// Host provides the node settings that the policy depends on.
type Host interface {
	// Settings returns the kernel's UDP timeouts, and whether kube-proxy uses IPVS.
	Settings() (t Timeouts, ipvs bool, err error)
}

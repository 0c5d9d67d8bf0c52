package ctguard

import (
	"net/netip"

	"github.com/dnsguard/dnsguard/internal/util/histogram"
)

// Op is an operation that can fail.
type Op string

// The operations.
const (
	OpDump      Op = "dump"
	OpDelete    Op = "delete"
	OpSubscribe Op = "subscribe"
	OpEvents    Op = "events"
	OpHost      Op = "host"
)

// Ops returns all operations.
func Ops() []Op { return []Op{OpDump, OpDelete, OpSubscribe, OpEvents, OpHost} }

// Stats holds the guard's state and cumulative counters.
type Stats struct {
	State State

	// Flows counts the flows that the last sweep saw, before it deleted any.
	Flows map[Verdict]int

	// Deleted counts deleted flows. It excludes dry runs and flows that no longer
	// existed.
	Deleted map[Reason]uint64

	// DeletedFromCache counts the deletions that did not have to wait for a dump.
	DeletedFromCache uint64

	// Recreated counts flows that were stale on creation because kube-proxy had not yet
	// updated its rules.
	Recreated uint64

	// Errors counts failed operations.
	Errors map[Op]uint64

	// Sweeps counts complete sweeps.
	Sweeps uint64

	// PurgeLatency is the time from a change (a new snapshot or a failed probe) to the
	// deletion of cached flows, and to that of flows found by the next sweep.
	PurgeLatency histogram.Histogram

	// Unresponsive lists the endpoints that fail probes while others answer them.
	Unresponsive []netip.AddrPort

	// Answered lists the endpoints that have answered at least one probe, so no
	// NetworkPolicy blocks probes to them.
	Answered []netip.AddrPort
}

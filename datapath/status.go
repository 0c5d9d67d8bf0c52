package datapath

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"sync/atomic"
	"time"
)

// Check returns an error if the kernel leaves queries alone, since the heartbeat is old.
func (t *Tap) Check() error {
	age := time.Duration(t.now() - atomic.LoadUint64(&t.control.Alive)) //nolint:gosec // our clock
	if age <= t.conf.Alive {
		return nil
	}
	return fmt.Errorf("the tap leaves queries alone: its heartbeat is %d ms old; dnsguard has too little CPU, or hangs", age.Milliseconds())
}

// Reason is why a query was left to the ordinary path.
type Reason uint8

// The reasons, in the order of tap.c.
const (
	Unproven  Reason = iota // no answer has reached the client by the ordinary path yet
	Excluded                // Settings.Exclude
	Heartbeat               // the daemon is gone or hangs
	Unread                  // the daemon is too slow
	Full                    // more queries than the ring buffer holds
	Renewal                 // a client's proof is due; we answer, too
	Budget                  // the upstream is in trouble
	Form                    // not a plain query: fragments, several in one packet, VLANs, more than 512 octets
	GivenBack               // we had no good answer
	NumReasons
)

// String returns the reason's name, as in metrics.
func (r Reason) String() string {
	return [...]string{"unproven", "excluded", "heartbeat", "unread", "full", "renewal", "budget", "form", "given_back"}[r]
}

// Hits counts the answers that the kernel gave.
type Hits struct{ Positive, NoData, NXDomain uint64 }

// Stats are counters since New, and the state.
type Stats struct {
	Hits
	Taken  uint64 // misses that the handler got alone
	Passed [NumReasons]uint64
	Links  []Link
}

// Stats returns what became of queries.
func (t *Tap) Stats() Stats {
	s := Stats{
		Hits:  t.Hits(),
		Taken: t.count(programOutcomeTAKEN),
		Links: t.links.list(),
	}
	for r := range NumReasons {
		s.Passed[r] = t.count(programOutcomeLEFT_UNPROVEN + programOutcome(r))
	}
	return s
}

// Hits returns how many queries the kernel has answered.
func (t *Tap) Hits() Hits {
	if last := t.last.Load(); last != nil {
		return *last
	}
	return Hits{Positive: t.count(programOutcomeHIT_POSITIVE), NoData: t.count(programOutcomeHIT_NODATA), NXDomain: t.count(programOutcomeHIT_NXDOMAIN)}
}

func (t *Tap) count(what programOutcome) (n uint64) {
	var cpus []uint64
	if t.objects.Outcomes == nil {
		return 0
	}
	_ = t.objects.Outcomes.Lookup(what, &cpus)
	for _, c := range cpus {
		n += c
	}
	return n
}

// Client is a client that has asked or was answered.
type Client struct {
	Address, Server netip.Addr
	Link            string
	Proven          bool
	Age             time.Duration // since the last answer by the ordinary path; not proven: since its last query
	Queries         uint64        // not proven: that were not answered, as far as is known
}

// Clients returns the clients that are proven, and those that ask without being it.
func (t *Tap) Clients() ([]Client, error) {
	names := map[uint32]string{}
	for _, l := range t.links.list() {
		names[uint32(l.Index)] = l.Name //nolint:gosec // an interface's index
	}
	now := t.now()
	found := map[programClient]Client{}
	add := func(c programClient, since, queries uint64, proven bool) {
		if name, ok := names[c.Link]; ok {
			found[c] = Client{Address: addr(c.Address), Server: addr(c.Server), Link: name, Proven: proven, Age: time.Duration(now - since), Queries: queries} //nolint:gosec // our clock
		}
	}
	var client programClient
	var stranger programStranger
	strangers := t.objects.Strangers.Iterate()
	for strangers.Next(&client, &stranger) {
		add(client, stranger.Last, stranger.Queries, false)
	}
	var proof programProof
	proofs := t.objects.Proofs.Iterate()
	for proofs.Next(&client, &proof) {
		if t.holds(&proof) {
			add(client, proof.Seen, 0, true)
		}
	}
	all := make([]Client, 0, len(found))
	for _, c := range found {
		all = append(all, c)
	}
	return all, errors.Join(strangers.Err(), proofs.Err())
}

// renewalTimeout is renewal_timeout of tap.c.
const renewalTimeout = 3 * time.Second

// holds reports whether a proof has not ended (judge in tap.c).
func (t *Tap) holds(p *programProof) bool {
	at := atomic.LoadUint64(&t.control.Down)
	if at == 0 {
		at = t.now()
	}
	return p.Seen != 0 && (p.Failing == 0 || int64(at-p.Failing) <= int64(renewalTimeout)) //nolint:gosec // the difference is small
}

// addr returns an address of a map.
func addr(a programAddress) netip.Addr {
	var b [16]byte
	for i, w := range a.A {
		binary.NativeEndian.PutUint32(b[4*i:], w)
	}
	return netip.AddrFrom16(b).Unmap()
}

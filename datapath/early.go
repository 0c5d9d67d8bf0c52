//go:build linux

package datapath

import (
	"encoding/binary"
	"errors"

	"github.com/cilium/ebpf"
)

// ReinjectEarly sends a UDP query along the kube-proxy path without ending it. A later Reply is
// sent as well, and the client takes the first response. A later Reinject sends nothing.
// ReinjectEarly does nothing if p has ended or has been reinjected.
func (d *Datapath) ReinjectEarly(p *Packet) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.state != packetHeld {
		return
	}
	_ = d.earlyQueries.put(p.earlyKey(), programEarlyQuery{Received: p.received}) // only for the counters and Answered
	if d.inject(d.uncountedSocket, p) {
		d.outcomes[ReasonEarly].Add(1)
		p.state = packetReinjected
	}
}

// Answered reports whether kube-dns has responded to a query that was reinjected early and has not
// ended. It is also true if the entry was evicted from the map, which holds 8,192.
func (d *Datapath) Answered(p *Packet) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.state == packetReinjected && errors.Is(d.objects.EarlyQueries.Lookup(p.earlyKey(), new(programEarlyQuery)), ebpf.ErrKeyNotExist)
}

// claimAnswer reports whether kube-dns has yet to answer a query that was reinjected early. Its
// response is then not counted.
func (d *Datapath) claimAnswer(p *Packet) bool {
	return d.objects.EarlyQueries.Update(p.earlyKey(), programEarlyQuery{Received: p.received, Answered: d.now()}, ebpf.UpdateExist) == nil
}

// abandon counts a query that was reinjected early like any bypassed one, unless kube-dns has
// answered it.
func (d *Datapath) abandon(p *Packet) {
	if d.objects.EarlyQueries.Delete(p.earlyKey()) == nil {
		d.inject(d.countOnlySocket, p)
	}
}

func (p *Packet) earlyKey() programEarlyKey {
	return programEarlyKey{Client: p.kernel(), Port: p.Port, Id: binary.BigEndian.Uint16(p.Message)}
}

func (q programEarlyQuery) timestamp() uint64 { return q.Received }

//go:build linux

package ctnetlink

import (
	"fmt"

	"github.com/mdlayher/netlink"
	"github.com/ti-mo/conntrack"
	"github.com/ti-mo/netfilter"
)

// Usage describes the occupancy of the conntrack table and its drop counters.
type Usage struct {
	Entries uint64 // of this network namespace
	Limit   uint64 // nf_conntrack_max, 0 if unknown

	// Totals over all CPUs since boot:

	// InsertFailed counts packets dropped because an entry with the same tuple existed.
	// This race causes the 5 s delay of clients that send A and AAAA from one socket.
	InsertFailed uint64
	// EarlyDrop counts entries evicted because the table was full.
	EarlyDrop uint64
}

// Usage returns the current statistics. Limit requires Linux 4.18.
func (k *Table) Usage() (Usage, error) {
	u, err := k.tableSize()
	if err != nil {
		return Usage{}, fmt.Errorf("read conntrack table size: %w", err)
	}
	c, err := conntrack.Dial(&netlink.Config{NetNS: k.ns})
	if err != nil {
		return Usage{}, fmt.Errorf("open netfilter socket: %w", err)
	}
	defer func() { _ = c.Close() }()
	cpus, err := c.Stats()
	if err != nil {
		return Usage{}, fmt.Errorf("read conntrack statistics: %w", err)
	}
	for _, cpu := range cpus {
		u.InsertFailed += uint64(cpu.InsertFailed)
		u.EarlyDrop += uint64(cpu.EarlyDrop)
	}
	return u, nil
}

// tableSize reads Entries and Limit. conntrack.Conn.StatsGlobal blocks forever with
// mdlayher/netlink 1.10 and later, which treats the single reply as the start of a
// multipart message.
func (k *Table) tableSize() (u Usage, err error) {
	const (
		ctGetStats             = 5 // IPCTNL_MSG_CT_GET_STATS
		ctaStatsGlobalEntries  = 1 // CTA_STATS_GLOBAL_ENTRIES
		ctaStatsGlobalMaxEntry = 2 // CTA_STATS_GLOBAL_MAX_ENTRIES, Linux 4.18
	)
	req, err := request(ctGetStats, netfilter.ProtoUnspec, 0, nil)
	if err != nil {
		return u, err
	}
	t, err := k.dial()
	if err != nil {
		return u, err
	}
	defer func() { _ = t.Close() }()
	err = exchange(t, make([]byte, replySize), req, func(h netlink.Header, data []byte) (bool, error) {
		if h.Type == netlink.Error {
			return true, errno(data)
		}
		_, ad, err := netfilter.DecodeNetlink(netlink.Message{Header: h, Data: data})
		if err != nil {
			return true, err
		}
		for ad.Next() {
			switch ad.Type() {
			case ctaStatsGlobalEntries:
				u.Entries = uint64(ad.Uint32())
			case ctaStatsGlobalMaxEntry:
				u.Limit = uint64(ad.Uint32())
			}
		}
		return true, ad.Err()
	})
	return u, err
}

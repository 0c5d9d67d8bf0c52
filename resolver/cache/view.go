package cache

import "github.com/dnsguard/dnsguard/internal/dnswire"

// View exposes an entry's contents, so that the datapath can encode the same replies.
type View struct {
	Flags   uint16    // AA, AD and the rcode
	Counts  [3]uint16 // answer, authority and additional records
	TTLs    []uint16  // offset of each record's TTL in Records
	Fixed   bool      // the TTLs are not aged
	Stale   bool      // a reply with EDNS has the extended error Stale Answer
	Records string    // wire format; names may point into the question
	// First and Rotating are the index and number of the address records that rotate.
	First, Rotating int
}

// View returns the entry's contents. The Entry must not be zero.
func (e Entry) View() View {
	v := View{
		Flags:   e.flags() & storedFlags,
		Fixed:   e.flags()&flagFixedTTLs != 0,
		Records: e.body(),
		TTLs:    make([]uint16, e.records()),
	}
	for section := range v.Counts {
		v.Counts[section] = e.count(section)
	}
	v.First, v.Rotating = e.addresses()
	for i := range v.TTLs {
		v.TTLs[i] = uint16(e.ttlOff(i) - e.firstRecord())
	}
	return v
}

// StaleView is like View for a reply with [ReplyOptions.Stale].
func (e Entry) StaleView() View {
	v := e.View()
	records := []byte(v.Records)
	for _, offset := range v.TTLs {
		dnswire.SetTTL(records, int(offset), clampStaleTTL(be32(v.Records, int(offset))))
	}
	v.Records = string(records)
	v.Fixed = true
	v.Stale = true
	return v
}

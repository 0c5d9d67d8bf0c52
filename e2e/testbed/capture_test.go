//go:build linux

package testbed

import (
	"encoding/binary"
	"net/netip"
	"slices"
	"testing"

	"github.com/miekg/dns"
)

// Each query counts once, whether it is split, pipelined or retransmitted.
func TestCaptureReassemblesTCP(t *testing.T) {
	want := []string{"a.", "b.", "c."}
	var stream []byte
	for _, name := range want {
		query, err := new(dns.Msg).SetQuestion(name, dns.TypeA).Pack()
		if err != nil {
			t.Fatal(err)
		}
		stream = append(binary.BigEndian.AppendUint16(stream, uint16(len(query))), query...)
	}
	for split := range len(stream) {
		c := &Capture{streams: map[netip.AddrPort]*tcpStream{}}
		send := func(seq int, flags byte, payload []byte) {
			header := []byte{12: 5 << 4, 13: flags, 19: 0}
			binary.BigEndian.PutUint32(header[4:], uint32(seq))
			c.addSegment(netip.AddrPort{}, append(header, payload...))
		}
		send(-1, 0x02, nil) // SYN
		send(0, 0, stream[:split])
		send(0, 0, stream[:split])
		send(split, 0, stream[split:])
		var got []string
		for _, q := range c.queries {
			got = append(got, q.Name)
		}
		if !slices.Equal(got, want) {
			t.Errorf("split at %d: got %v, want %v", split, got, want)
		}
	}
}

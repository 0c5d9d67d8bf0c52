//go:build linux

package datapath

import (
	"bytes"
	"encoding/binary"
	"slices"
	"testing"

	"golang.org/x/sys/unix"
)

func TestChecksum(t *testing.T) {
	example := []byte{0x00, 0x01, 0xf2, 0x03, 0xf4, 0xf5, 0xf6, 0xf7} // RFC 1071, section 3
	if even, odd := checksum(example, 0), checksum(example[:7], 0); even != 0xddf2 || odd != 0xddf2-0xf7 {
		t.Errorf("got %#x, and %#x without the last byte", even, odd)
	}
}

func TestSetChecksum(t *testing.T) {
	for _, family := range families {
		for _, protocol := range []byte{unix.IPPROTO_UDP, unix.IPPROTO_TCP} {
			f := withProtocol(offloaded(family.key().query(pack(t, newQuery()))), protocol)
			padded := slices.Concat(f, frame{1, 2, 3}) // an Ethernet trailer is not covered
			padded.setChecksum()
			segment := padded[f.l4():len(f)]
			pseudo := slices.Concat(f.addresses(), []byte{0, protocol, 0, byte(len(segment))})
			if sum := checksum(append(pseudo, segment...), 0); sum != 0xffff {
				t.Errorf("%s, protocol %d: the segment sums to %#x", family.name, protocol, sum)
			}
		}
	}
}

func TestFragments(t *testing.T) {
	for family, mtu := range map[family]int{ipv4: 576, ipv6: 1280} {
		for _, size := range []int{2*552 - udpLen, 2*1232 - udpLen, 4097, maxPayload} {
			whole := family.key().response(bytes.Repeat([]byte("abcdefg"), size)[:size])
			fragments := whole.fragments(1)
			var joined []byte
			for i, f := range fragments {
				offset, more, data := f.get16(ethLen+6)&0x1fff*8, f[ethLen+6]&0x20 != 0, f[f.l4():]
				if !f.is4() {
					offset, more, data = data.get16(2)&^7, data[3]&1 != 0, data[fragmentLen:]
				}
				if offset != len(joined) || more != (i < len(fragments)-1) || len(f) > ethLen+mtu {
					t.Errorf("%s, %d bytes: fragment %d has offset %d, more %v, length %d", family.name, size, i, offset, more, len(f))
				}
				joined = append(joined, data...)
			}
			if !bytes.Equal(joined, whole[whole.l4():]) {
				t.Errorf("%s, %d bytes: the reassembled datagram differs", family.name, size)
			}
		}
	}
}

// Events for bypassed responses carry bytes that nothing has validated.
func TestParseEvent(t *testing.T) {
	var e programEvent
	complete := copy(e.Message[:], pack(t, newQuery())) - 2 // the class is not needed
	for length := range complete + 1 {
		e.Length = uint16(length)
		got, ok := e.parse()
		if ok != (length >= dnsHeaderLen) {
			t.Errorf("%d of %d bytes: ok = %v", length, complete, ok)
		}
		if named := got.Name != nil; named != (length == complete) {
			t.Errorf("%d of %d bytes: name = %q", length, complete, got.Name)
		}
	}
	e.Length = uint16(len(e.Message))
	binary.BigEndian.PutUint16(e.Message[dnsHeaderLen:], 0xc00c)
	if got, _ := e.parse(); got.Name != nil {
		t.Errorf("a compression pointer was parsed as %q", got.Name)
	}
}

func withProtocol(f frame, protocol byte) frame {
	if f = slices.Clone(f); f.is4() {
		f[ethLen+9] = protocol
	} else {
		f[ethLen+6] = protocol
	}
	return f
}

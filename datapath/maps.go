//go:build linux

package datapath

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"

	"github.com/cilium/ebpf"
)

func kernelIndex(ifindex int) uint32 { return uint32(ifindex) }

func kernelAddr(addr netip.Addr) (a programAddress) {
	b := addr.As16()
	for i := range a.Words {
		a.Words[i] = binary.NativeEndian.Uint32(b[4*i:])
	}
	return a
}

func (a programAddress) addr() netip.Addr {
	var b [16]byte
	for i, w := range a.Words {
		binary.NativeEndian.PutUint32(b[4*i:], w)
	}
	return netip.AddrFrom16(b).Unmap()
}

func kernelPrefix(p netip.Prefix) programPrefix {
	bits := p.Bits() + 128 - p.Addr().BitLen() // IPv4 is mapped into ::ffff:0:0/96
	return programPrefix{Bits: uint32(bits), Address: kernelAddr(p.Masked().Addr())}
}

func kernelBool(b bool) uint32 {
	if b {
		return 1
	}
	return 0
}

// readMap returns the contents of m, or as much as it could read.
func readMap[K comparable, V any](m *ebpf.Map) (map[K]V, error) {
	var key K
	var value V
	all := map[K]V{}
	entries := m.Iterate()
	for entries.Next(&key, &value) {
		all[key] = value
	}
	return all, entries.Err()
}

// scanHash calls f for the entries of a hash map, or as many as it could read. The value is valid
// only during the call. It needs one system call for a batch, where readMap needs two for an entry.
func scanHash[K, V any](m *ebpf.Map, f func(K, *V)) {
	const batch = 64 // must exceed the length of any hash bucket
	keys := make([]K, batch)
	values := make([]V, batch)
	var cursor ebpf.MapBatchCursor
	for {
		n, err := m.BatchLookup(&cursor, keys, values, nil)
		for i := range n {
			f(keys[i], &values[i])
		}
		if err != nil { // ErrKeyNotExist comes with the last batch
			return
		}
	}
}

// syncMap makes the contents of m equal to want. It adds before it deletes, and does not touch
// unchanged entries.
func syncMap[K, V comparable](m *ebpf.Map, want map[K]V) error {
	have, err := readMap[K, V](m)
	if err != nil {
		return fmt.Errorf("read %v: %w", m, err)
	}
	for k, v := range want {
		if old, ok := have[k]; !ok || old != v {
			if err := m.Put(k, v); err != nil {
				return fmt.Errorf("write %v: %w", m, err)
			}
		}
		delete(have, k)
	}
	for k := range have {
		if err := m.Delete(k); err != nil && !errors.Is(err, ebpf.ErrKeyNotExist) {
			return fmt.Errorf("delete from %v: %w", m, err)
		}
	}
	return nil
}

// clientsOn returns the keys of m, a map keyed by struct client, that belong to a veth.
func clientsOn(m *ebpf.Map, ifindex int) (keys []programClient) {
	var key programClient
	for err := m.NextKey(nil, &key); err == nil; err = m.NextKey(key, &key) {
		if int(key.Ifindex) == ifindex {
			keys = append(keys, key)
		}
	}
	return keys
}

func deleteClients(m *ebpf.Map, keys []programClient) {
	for _, k := range keys {
		_ = m.Delete(k) // fails only if the key is already gone
	}
}

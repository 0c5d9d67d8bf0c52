package datapath

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cilium/ebpf"
)

// Update changes the settings.
func (t *Tap) Update(s Settings) error {
	servers := map[programAddress]uint8{}
	for _, a := range s.Servers {
		servers[programAddress{A: words(a.AsSlice())}] = 1
	}
	specials := map[programPrefix]uint8{}
	for _, p := range s.Exclude {
		specials[prefix(p)] = leaveAlone
	}
	for _, a := range s.Special {
		if !slices.ContainsFunc(s.Exclude, func(p netip.Prefix) bool { return p.Contains(a) }) {
			specials[prefix(netip.PrefixFrom(a, a.BitLen()))] = askDaemon
		}
	}
	// First who must not be served, then who is.
	if err := replace(t.objects.Specials, specials); err != nil {
		return fmt.Errorf("tell the kernel which clients are special: %w", err)
	}
	t.links.setEndpoints(s.Endpoints)
	if t.serving.Load() {
		t.links.sync() // before there are servers whose answers pods could forge
	}
	if err := replace(t.objects.Servers, servers); err != nil {
		return fmt.Errorf("tell the kernel the servers' addresses: %w", err)
	}
	return nil
}

// enum special of tap.c.
const (
	leaveAlone = 1
	askDaemon  = 2
)

// prefix returns a prefix as the maps have it: an IPv4 address lies in ::ffff:0:0/96.
func prefix(p netip.Prefix) programPrefix {
	bits := p.Bits() + 128 - p.Addr().BitLen()
	return programPrefix{Bits: uint32(bits), Address: programAddress{A: words(p.Masked().Addr().AsSlice())}} //nolint:gosec // at most 128
}

// replace makes want the content of a map: it adds first, and takes nothing away that stays.
func replace[K comparable](m *ebpf.Map, want map[K]uint8) error {
	var key K
	var old []K
	is := map[K]uint8{}
	for all, value := m.Iterate(), make([]byte, m.ValueSize()); all.Next(&key, &value); {
		is[key] = value[0]
		if want[key] == 0 {
			old = append(old, key)
		}
	}
	for k, v := range want {
		if is[k] == v {
			continue
		}
		if err := m.Put(k, v); err != nil {
			return err
		}
	}
	for _, k := range old {
		if err := m.Delete(k); err != nil && !errors.Is(err, ebpf.ErrKeyNotExist) {
			return err
		}
	}
	return nil
}

// downBefore is for how long the upstream may have been down before the daemon knew: a quiet node
// asks when the first of its answers expire.
const downBefore = time.Minute

// SetUpstreamDown tells that no upstream answers, or that one does again. Until then no proof can be
// renewed: none ends, and new clients inherit.
func (t *Tap) SetUpstreamDown(down bool) {
	switch old := atomic.LoadUint64(&t.control.Down); {
	case down && old == 0:
		atomic.StoreUint64(&t.control.Down, t.now()-uint64(downBefore))
		atomic.StoreUint64(&t.control.Sparing, 0) // see spareUpstream
	case !down:
		atomic.StoreUint64(&t.control.Down, 0)
	}
}

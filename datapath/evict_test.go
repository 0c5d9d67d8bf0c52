//go:build linux

package datapath

import (
	"testing"

	"github.com/cilium/ebpf"
)

// The defect of LRU maps shows only on hosts with many CPUs; see evictingMap.
func TestNoLRUMaps(t *testing.T) {
	spec, err := loadProgram()
	must(t, err)
	for name, m := range spec.Maps {
		if m.Type == ebpf.LRUHash || m.Type == ebpf.LRUCPUHash {
			t.Errorf("%s is an LRU map: use evictingMap", name)
		}
	}
}

func TestOldestProbesAreEvicted(t *testing.T) {
	r := newRunner(t)
	capacity := r.objects.Probes.MaxEntries()
	add := func(i uint32) {
		must(t, r.probes.put(programProbeKey{Port: i}, programProbe{Expires: uint64(i)}))
	}
	expect := func(first, last uint32) {
		t.Helper()
		var count uint32
		scanHash(r.objects.Probes, func(key programProbeKey, _ *programProbe) {
			count++
			if key.Port < first {
				t.Fatalf("probe %d was kept, want only %d to %d", key.Port, first, last)
			}
		})
		if want := last - first + 1; count != want {
			t.Errorf("the map has %d probes, want %d", count, want)
		}
	}

	for i := range capacity {
		add(i)
	}
	expect(0, capacity-1)
	add(capacity)
	expect(capacity/4, capacity)
}

package cache

import (
	"runtime"
	"testing"
)

func heapBytes() int64 {
	runtime.GC()
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}

// TestMemoryAccounting compares the accounted bytes with the heap.
func TestMemoryAccounting(t *testing.T) {
	const count = 100_000
	for _, tt := range []struct {
		name   string
		size   int64
		evicts bool
	}{
		{"all fit", 64 << 20, false},
		{"half of them fit", 10 << 20, true},
		{"few fit", 1 << 20, true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			before := heapBytes()
			c := newCache(t, tt.size)
			fill(c, count)
			heap := heapBytes() - before
			st := c.Stats()
			t.Logf("%d entries: heap %d, accounted %d (%+.1f %%), budget %d; %.0f bytes per entry",
				st.Entries, heap, st.Bytes, 100*float64(heap-st.Bytes)/float64(st.Bytes), st.Size, float64(heap)/float64(st.Entries))
			within := func(what string, got, want int64) {
				if got < want*85/100 || got > want*115/100 {
					t.Errorf("heap %d bytes, %s %d: off by more than 15 %%", got, what, want)
				}
			}
			within("accounted", heap, st.Bytes)
			if tt.evicts {
				within("configured", heap, st.Size)
			}
			if evicted := st.Evictions > 0; evicted != tt.evicts {
				t.Errorf("%d evictions", st.Evictions)
			}
			if tt.evicts != (st.Entries < count) {
				t.Errorf("%d entries", st.Entries)
			}
			runtime.KeepAlive(c)
		})
	}
}

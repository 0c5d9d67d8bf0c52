package dnswire

import (
	"testing"
	"time"
)

// hotPath returns the operations that run for every query.
func hotPath(t testing.TB) map[string]func() {
	t.Helper()
	name := wireName(t, "www.example.com.")
	buf := make([]byte, 0, 2048)
	query := AppendQuery(nil, 1, FlagRD, name, TypeA, ClassIN, &OPT{Size: UDPSize})
	o := OPT{Size: UDPSize, HasEDE: true, EDE: EDEStale, EDEText: "stale", Keepalive: time.Second}
	zones := Zones[int]{"\x00": 1}
	var q Query
	if v := ParseQuery(query, &q); v != Accept {
		t.Fatalf("got verdict %d, want Accept", v)
	}
	return map[string]func(){
		"ParseQuery":  func() { ParseQuery(query, &q) },
		"AppendError": func() { AppendError(buf, query, &q, RcodeServFail, o) },
		"AppendOPT":   func() { AppendOPT(buf, &o) },
		"AppendQuery": func() { AppendQuery(buf, 1, FlagRD, name, TypeA, ClassIN, &o) },
		"AppendLower": func() { AppendLower(buf, name) },
		"EqualFold":   func() { EqualFold(name, q.Name(query)) },
		"Match":       func() { zones.Match(name) },
	}
}

func TestNoAllocations(t *testing.T) {
	for name, f := range hotPath(t) {
		if n := testing.AllocsPerRun(100, f); n != 0 {
			t.Errorf("%s: %v allocations", name, n)
		}
	}
}

func BenchmarkHotPath(b *testing.B) {
	for name, f := range hotPath(b) {
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				f()
			}
		})
	}
}

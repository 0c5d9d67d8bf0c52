package histogram

import (
	"testing"
	"time"
)

func TestHistogram(t *testing.T) {
	var h Histogram
	var twice Histogram
	if got := h.Quantile(0.5); got != 0 {
		t.Errorf("empty: Quantile(0.5) = %v", got)
	}
	for _, d := range []time.Duration{-ms, ms, ms + 1, time.Minute} {
		h.Observe(d)
		twice.Observe(d)
		twice.Observe(d)
	}
	if h.Count() != 4 || h.Sum != time.Minute+2*ms+1 {
		t.Errorf("got count %d and sum %v", h.Count(), h.Sum)
	}
	for bound, want := range map[float64]uint64{0.00005: 1, 0.001: 2, 0.0025: 3, 5: 3} {
		if got := h.Cumulative()[bound]; got != want {
			t.Errorf("le=%v: got %d, want %d", bound, got, want)
		}
	}
	for q, want := range map[float64]time.Duration{0.5: ms, 0.51: 2500 * us, 1: 5 * time.Second} {
		if got := h.Quantile(q); got != want {
			t.Errorf("Quantile(%v) = %v, want %v", q, got, want)
		}
	}
	if h.Merge(h); h != twice {
		t.Errorf("merged with itself: %v, want %v", h, twice)
	}
}

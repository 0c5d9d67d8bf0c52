package ctxtime

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

func TestSleep(t *testing.T) {
	for _, tt := range []struct {
		name              string
		timeout, d, slept time.Duration
		want              bool
	}{
		{"completes", time.Hour, time.Second, time.Second, true},
		{"interrupted", time.Second, time.Hour, time.Second, false},
		{"already done", 0, 0, 0, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), tt.timeout)
				defer cancel()
				start := time.Now()
				if got := Sleep(ctx, tt.d); got != tt.want || time.Since(start) != tt.slept {
					t.Errorf("Sleep = %v after %v, want %v after %v", got, time.Since(start), tt.want, tt.slept)
				}
			})
		})
	}
}

func TestUntilTick(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(UntilTick(10 * time.Second))
		start := time.Now()
		for _, tt := range []struct{ at, period, want time.Duration }{
			{0, time.Second, time.Second},
			{300 * time.Millisecond, time.Second, 700 * time.Millisecond},
			{1300 * time.Millisecond, 2 * time.Second, 700 * time.Millisecond},
			{1300 * time.Millisecond, 5 * time.Second, 3700 * time.Millisecond},
			{5*time.Second - 1, 5 * time.Second, 1},
			{100 * 365 * 24 * time.Hour, 2 * time.Second, 2 * time.Second}, // after origin, as outside a bubble
		} {
			time.Sleep(tt.at - time.Since(start))
			if got := UntilTick(tt.period); got != tt.want {
				t.Errorf("UntilTick(%v) = %v at %v after a tick, want %v", tt.period, got, tt.at, tt.want)
			}
		}
	})
}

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

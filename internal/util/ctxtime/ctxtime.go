// Package ctxtime provides a sleep that a context can interrupt, and a common schedule for periodic
// work.
package ctxtime

import (
	"context"
	"time"
)

// Sleep waits for d or until ctx is done, and reports whether ctx is still active.
func Sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
	// If both are ready, select chooses at random.
	return ctx.Err() == nil
}

// origin is a reading of the monotonic clock, from which all periods are counted.
var origin = time.Now() //nolint:gochecknoglobals // never changes

// UntilTick returns the time until the next multiple of period since the process started. The
// result is in (0, period], and period must be positive.
//
// Periodic tasks that wait for it share their wake-ups if one period divides the other. In an idle
// process a wake-up costs more CPU than most of these tasks.
func UntilTick(period time.Duration) time.Duration {
	elapsed := time.Since(origin) % period
	if elapsed < 0 { // the clock of testing/synctest starts before origin
		elapsed += period
	}
	return period - elapsed
}

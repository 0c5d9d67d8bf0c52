// Package ctxtime provides a sleep that a context can interrupt.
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

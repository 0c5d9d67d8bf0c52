package config

import (
	"bytes"
	"context"
	"os"

	"github.com/dnsguard/dnsguard/internal/util/filewatch"
)

// Watch calls changed immediately and whenever the content of the file at path changes.
// Becoming unreadable, or readable again, counts as a change. Watch returns when ctx is canceled.
func Watch(ctx context.Context, path string, changed func()) {
	var last []byte
	var lastErr error
	called := false
	filewatch.Watch(ctx, path, func() {
		data, err := os.ReadFile(path)
		if called && (err == nil) == (lastErr == nil) && bytes.Equal(data, last) {
			return
		}
		called, last, lastErr = true, data, err
		changed()
	})
}

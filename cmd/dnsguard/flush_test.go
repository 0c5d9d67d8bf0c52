//go:build linux

package main

import (
	"strings"
	"testing"

	"github.com/dnsguard/dnsguard/internal/cli"
)

func TestFlushInvalidName(t *testing.T) {
	for _, name := range []string{"", "a..b"} {
		if code, _, stderr := runCLI(t, "flush", name); code != cli.ExitUsage || !strings.Contains(stderr, "not a domain name") {
			t.Errorf("flush %q: code %d: %s", name, code, stderr)
		}
	}
}

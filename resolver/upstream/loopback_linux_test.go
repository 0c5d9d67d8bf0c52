package upstream

import (
	"errors"
	"net/netip"
	"syscall"
	"testing"
)

// TestClosedPort needs 127.0.0.2, which is not a local address on macOS.
func TestClosedPort(t *testing.T) {
	closed := netip.AddrPortFrom(netip.MustParseAddr("127.0.0.2"), listen(t, respond).Port())
	_, err := mustNew(t, loopbackConfig(closed)).Exchange(t.Context(), query(external))
	if e, ok := errors.AsType[*Error](err); !ok || e.Reason != Network || !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("got %v, want ECONNREFUSED", err)
	}
}

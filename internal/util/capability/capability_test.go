//go:build linux

package capability

import (
	"errors"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// Raise and Limit affect the whole process. TestCapabilities in e2e/node and e2e/cluster cover
// them.

func TestString(t *testing.T) {
	for s, want := range map[Set]string{0: "none", NetAdmin | BPF: "BPF, NET_ADMIN", NetRaw | 1<<unix.CAP_CHOWN | 1<<unix.CAP_KILL: "NET_RAW, 2 others"} {
		if got := s.String(); got != want {
			t.Errorf("%#x is %q, want %q", uint64(s), got, want)
		}
	}
}

func TestTry(t *testing.T) {
	testenv.Require(t)
	openPacketSocket := func() error {
		fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW, 0)
		if err != nil {
			return err
		}
		return unix.Close(fd)
	}
	if err := Try(NetAdmin, openPacketSocket); !errors.Is(err, unix.EPERM) {
		t.Errorf("without NET_RAW: %v", err)
	}
	if err := errors.Join(openPacketSocket(), Try(NetRaw, openPacketSocket)); err != nil {
		t.Errorf("afterwards, and with NET_RAW: %v", err)
	}
}

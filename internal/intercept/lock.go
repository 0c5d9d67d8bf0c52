//go:build linux

package intercept

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"syscall"

	"github.com/dnsguard/dnsguard/datapath"
	"github.com/dnsguard/dnsguard/internal/intercept/listener"
)

// ErrLocked reports that another process holds the node lock.
var ErrLocked = errors.New("another dnsguard is running on this node")

// Lock acquires the node lock, or returns [ErrLocked]. The lock is an abstract Unix socket, so it
// is scoped to the network namespace and the kernel releases it however the process exits.
func Lock() (io.Closer, error) {
	l, err := new(net.ListenConfig).Listen(context.Background(), "unix", "@dnsguard")
	switch {
	case errors.Is(err, syscall.EADDRINUSE):
		return nil, ErrLocked
	case err != nil:
		return nil, fmt.Errorf("acquire the node lock: %w", err)
	}
	return l, nil
}

// Cleanup removes everything that can outlive the daemon, except a fail-open table that the node
// still needs. The caller must hold the [Lock].
func Cleanup() (keptFailOpen bool, err error) {
	datapathErr := datapath.Cleanup()
	keptFailOpen, err = listener.Cleanup()
	return keptFailOpen, errors.Join(datapathErr, err)
}

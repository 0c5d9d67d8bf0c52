//go:build linux

package testbed

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
)

var (
	// ErrClosed reports a use of a Namespace after its Close.
	ErrClosed = errors.New("namespace is closed")
	// errHostNetwork reports a use of [Loopback] that could affect the host.
	errHostNetwork = errors.New("only loopback sockets are available on the host's network")
	// errGoexit reports that the function given to Do ended its goroutine
	// (runtime.Goexit, which testing's FailNow uses) instead of returning.
	errGoexit = errors.New("function ended its goroutine instead of returning")
)

// Namespace is an anonymous network namespace. It exists only while a file descriptor,
// socket or process refers to it. It is safe for concurrent use.
type Namespace struct {
	label       string        // for error messages only
	loopback    bool          // see Loopback
	fillerFlows atomic.Uint32 // entries created by FillConntrack

	mu        sync.Mutex
	handle    netns.NsHandle // -1 once closed
	processes map[*Process]struct{}
}

// NewNamespace creates a namespace with its loopback device up, IPv6 enabled
// where the kernel has it, duplicate address detection and reverse-path
// filtering off. label names it in errors.
func NewNamespace(label string) (*Namespace, error) {
	n := &Namespace{label: label, handle: -1, processes: make(map[*Process]struct{})}
	var err error
	onThread(func() (restored bool) {
		home, openErr := netns.Get()
		if openErr != nil {
			err = fmt.Errorf("open the thread's network namespace: %w", openErr)
			return true
		}
		defer func() { _ = home.Close() }()

		err = n.create()
		return netns.Set(home) == nil
	})
	if err != nil {
		if n.handle.IsOpen() {
			_ = n.handle.Close()
		}
		return nil, err
	}
	return n, nil
}

// create creates the kernel's namespace, and leaves the calling thread in it.
func (n *Namespace) create() (err error) {
	n.handle, err = netns.New()
	if err != nil {
		return fmt.Errorf("create network namespace %s: %w", n.label, err)
	}
	if err := prepare(); err != nil {
		return fmt.Errorf("prepare network namespace %s: %w", n.label, err)
	}
	return nil
}

// NamespaceOf opens the network namespace of a running process. label identifies it in
// errors.
func NamespaceOf(label string, pid int) (*Namespace, error) {
	handle, err := netns.GetFromPid(pid)
	if err != nil {
		return nil, fmt.Errorf("open network namespace of process %d: %w", pid, err)
	}
	return &Namespace{label: label, handle: handle, processes: make(map[*Process]struct{})}, nil
}

// Loopback returns this process's own network namespace, for a host on which no other can be
// created. It needs no privileges, and offers only child processes and sockets with loopback
// addresses. Do fails, so that nothing can configure the host's network.
func Loopback() (*Namespace, error) {
	handle, err := netns.GetFromPath("/proc/self/ns/net")
	if err != nil {
		return nil, fmt.Errorf("open the network namespace: %w", err)
	}
	return &Namespace{label: "loopback", loopback: true, handle: handle, processes: make(map[*Process]struct{})}, nil
}

// prepare readies the calling thread's new namespace.
func prepare() error {
	type sysctl struct{ key, value string }
	settings := []sysctl{
		// By default a new namespace inherits the host's IPv4 settings.
		{"net.ipv4.conf.all.rp_filter", "0"},
		{"net.ipv4.conf.default.rp_filter", "0"},
		{"net.ipv4.conf.all.arp_ignore", "0"},
		{"net.ipv4.conf.default.arp_ignore", "0"},
		{"net.ipv4.conf.all.forwarding", "0"},
		// Rate limiting would make ICMP errors depend on earlier traffic.
		{"net.ipv4.icmp_ratelimit", "0"},
	}
	if hasIPv6() {
		settings = append(settings,
			sysctl{"net.ipv6.conf.all.disable_ipv6", "0"},
			sysctl{"net.ipv6.conf.default.disable_ipv6", "0"},
			// Duplicate address detection delays every new address by a second.
			sysctl{"net.ipv6.conf.all.accept_dad", "0"},
			sysctl{"net.ipv6.conf.default.accept_dad", "0"},
			sysctl{"net.ipv6.conf.default.accept_ra", "0"},
			sysctl{"net.ipv6.conf.default.router_solicitations", "0"},
			sysctl{"net.ipv6.icmp.ratelimit", "0"},
		)
	}
	for _, s := range settings {
		if err := writeSysctl(s.key, s.value); err != nil {
			return err
		}
	}

	lo, err := netlink.LinkByName("lo")
	if err != nil {
		return fmt.Errorf("find the loopback device: %w", err)
	}
	if err := netlink.LinkSetUp(lo); err != nil {
		return fmt.Errorf("bring the loopback device up: %w", err)
	}
	return nil
}

// hasIPv6 reports whether the kernel was started with IPv6.
func hasIPv6() bool {
	_, err := os.Stat("/proc/sys/net/ipv6")
	return err == nil
}

// Do runs f on a dedicated thread inside the namespace and returns its error. Sockets
// that f creates stay in the namespace and may be used from any goroutine. Goroutines
// that f starts run outside it. f must not call runtime.Goexit, as t.Fatal does.
func (n *Namespace) Do(f func() error) error {
	if n.loopback {
		return errHostNetwork
	}
	err := fmt.Errorf("in namespace %s: %w", n.label, errGoexit) // replaced if f returns
	onThread(func() (restored bool) {
		home, openErr := netns.Get()
		if openErr != nil {
			err = fmt.Errorf("open the thread's network namespace: %w", openErr)
			return true
		}
		defer func() { _ = home.Close() }()

		if enterErr := n.enter(); enterErr != nil {
			err = enterErr
			return true
		}
		err = f()
		return netns.Set(home) == nil
	})
	return err
}

// enter moves the calling thread into the namespace.
func (n *Namespace) enter() error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if !n.handle.IsOpen() {
		return fmt.Errorf("enter namespace %s: %w", n.label, ErrClosed)
	}
	if n.loopback {
		return nil
	}
	if err := netns.Set(n.handle); err != nil {
		return fmt.Errorf("enter namespace %s: %w", n.label, err)
	}
	return nil
}

// ListenPacket is net.ListenPacket inside the namespace. address must be
// literal: names are not resolved.
func (n *Namespace) ListenPacket(ctx context.Context, network, address string) (net.PacketConn, error) {
	var c net.PacketConn
	err := n.literal(address, func() (err error) {
		c, err = new(net.ListenConfig).ListenPacket(ctx, network, address)
		return err
	})
	return c, err
}

// Listen is net.Listen inside the namespace. address must be literal.
func (n *Namespace) Listen(ctx context.Context, network, address string) (net.Listener, error) {
	var l net.Listener
	err := n.literal(address, func() (err error) {
		l, err = new(net.ListenConfig).Listen(ctx, network, address)
		return err
	})
	return l, err
}

// Dial is net.Dialer.DialContext inside the namespace. address must be literal.
func (n *Namespace) Dial(ctx context.Context, network, address string) (net.Conn, error) {
	var c net.Conn
	err := n.literal(address, func() (err error) {
		c, err = new(net.Dialer).DialContext(ctx, network, address)
		return err
	})
	return c, err
}

// literal runs f inside the namespace if address is an IP address and port. Package net
// would resolve a name on other goroutines, in the host's namespace.
func (n *Namespace) literal(address string, f func() error) error {
	addr, err := netip.ParseAddrPort(address)
	if err != nil {
		return fmt.Errorf("address in namespace %s: %w", n.label, err)
	}
	if n.loopback && addr.Addr().IsLoopback() {
		return f()
	}
	return n.Do(f)
}

// Sysctl sets a net.* parameter in the namespace. Separate the key with slashes instead
// of dots if it contains an interface name with a dot.
func (n *Namespace) Sysctl(key, value string) error {
	return n.Do(func() error { return writeSysctl(key, value) })
}

// writeSysctl sets a parameter in the calling thread's namespace. It rejects keys
// outside net.*, which would affect the host.
func writeSysctl(key, value string) error {
	name := key
	if !strings.Contains(name, "/") {
		name = strings.ReplaceAll(name, ".", "/")
	}
	name = path.Clean(name)
	if !strings.HasPrefix(name, "net/") {
		return fmt.Errorf("set %s: only parameters below net. belong to a network namespace", key)
	}
	if err := os.WriteFile("/proc/sys/"+name, []byte(value), 0); err != nil {
		return fmt.Errorf("set %s to %s: %w", key, value, err)
	}
	return nil
}

// String returns the label.
func (n *Namespace) String() string { return n.label }

// fd returns the namespace's file descriptor, valid until Close.
func (n *Namespace) fd() (int, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if !n.handle.IsOpen() {
		return -1, fmt.Errorf("namespace %s: %w", n.label, ErrClosed)
	}
	return int(n.handle), nil
}

// pids returns the IDs of the processes that Start has started and that still run.
func (n *Namespace) pids() []int {
	n.mu.Lock()
	defer n.mu.Unlock()
	var pids []int
	for p := range n.processes {
		pids = append(pids, p.Pid())
	}
	return pids
}

// Close kills the namespace's processes, waits for them and closes its descriptor. The
// kernel removes the namespace once its last socket is closed. Close is idempotent.
func (n *Namespace) Close() error {
	n.mu.Lock()
	processes := make([]*Process, 0, len(n.processes))
	for p := range n.processes {
		processes = append(processes, p)
	}
	var err error
	if n.handle.IsOpen() {
		err = n.handle.Close()
	}
	n.mu.Unlock()
	for _, p := range processes {
		p.Kill()
	}
	return err
}

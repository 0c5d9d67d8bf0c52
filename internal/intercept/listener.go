package intercept

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/dnsguard/dnsguard/datapath"
	"github.com/dnsguard/dnsguard/internal/exitorder"
	"github.com/dnsguard/dnsguard/iptables"
	"github.com/dnsguard/dnsguard/resolver"
	"github.com/dnsguard/dnsguard/resolver/server"
)

// bypassGrace is how long open connections are still served after steering has stopped. Those
// steered at the last moment have yet to send their query, and glibc does not retry after EOF.
const bypassGrace = time.Second

// listener connects the socket server to the lease table and reports its capacity to the kernel.
type listener struct {
	*server.Server
	want     *atomic.Pointer[steeringState]
	admitPod func(datapath.Key) action
	beat     func() // passes hostBusy on to the rules

	hasTable   atomic.Bool               // the listener table is installed
	bypassedAt atomic.Pointer[time.Time] // when steering stopped; nil while it is active

	// Guarded by steering.mu. The functions close the duplicates of the listening TCP sockets.
	sockets map[netip.AddrPort]func()
	binding func()

	mu   sync.Mutex
	busy map[netip.Addr]bool // clients without capacity; the zero address stands for all
}

func newListener(r *resolver.Resolver, want *atomic.Pointer[steeringState], admitPod func(datapath.Key) action, beat func()) *listener {
	const receiveBuffer = 2 << 20 // bytes per address, for about 2,500 queries
	l := &listener{want: want, admitPod: admitPod, beat: beat, sockets: map[netip.AddrPort]func(){}, busy: map[netip.Addr]bool{}}
	l.Server = server.New(r, server.Config{
		ReceiveBuffer: receiveBuffer, Control: l.control, Admit: l.admit, OnCapacity: l.capacityChanged,
	})
	return l
}

// control prepares a socket during bind. The datapath steers for as long as the TCP socket exists,
// so a crash must release it early.
func (l *listener) control(fd int) error {
	if kind, _ := syscall.GetsockoptInt(fd, syscall.SOL_SOCKET, syscall.SO_TYPE); kind == syscall.SOCK_STREAM {
		l.binding()
		l.binding = exitorder.First(fd)
		if err := keepAlive(fd); err != nil {
			return err
		}
	}
	return iptables.Transparent(fd)
}

// keepAlive makes the kernel probe a listening socket's connections after a second of silence. A
// client that waits for a hung daemon sends nothing, and glibc waits without a timeout. Its
// acknowledgement of the probe is answered with a reset once the heartbeat has expired.
func keepAlive(fd int) error {
	return errors.Join(
		syscall.SetsockoptInt(fd, syscall.SOL_SOCKET, syscall.SO_KEEPALIVE, 1),
		syscall.SetsockoptInt(fd, syscall.IPPROTO_TCP, syscall.TCP_KEEPIDLE, 1),
		syscall.SetsockoptInt(fd, syscall.IPPROTO_TCP, syscall.TCP_KEEPINTVL, 1))
}

// bind opens the sockets on addr unless they are open.
func (l *listener) bind(ctx context.Context, addr netip.AddrPort) error {
	if l.sockets[addr] != nil {
		return nil
	}
	l.binding = func() {}
	_, err := l.Listen(ctx, addr)
	if err == nil {
		l.sockets[addr] = l.binding
		return nil
	}
	l.binding()
	if errors.Is(err, syscall.EADDRINUSE) {
		return fmt.Errorf("port %d is in use; stop the process that has it (ss -lnutp) or change intercept.listener.port", addr.Port())
	}
	return err
}

// closeUnused closes the sockets that no path leads to.
func (l *listener) closeUnused(paths []listenerPath) {
	for addr, release := range l.sockets {
		if !slices.ContainsFunc(paths, func(p listenerPath) bool { return p.socket == addr }) {
			l.Remove(addr)
			release()
			delete(l.sockets, addr)
		}
	}
}

// admit checks the lease of a pod behind an alias. Any other peer was admitted by the rules.
func (l *listener) admit(peer netip.AddrPort, t resolver.Transport) (netip.Addr, server.Access) {
	want, addr := l.want.Load(), peer.Addr()
	aliases := want.Aliases4
	if addr.Is6() {
		aliases = want.Aliases6
	}
	switch bypassedAt := l.bypassedAt.Load(); {
	case !l.hasTable.Load(): // any pod or neighbouring host can address the sockets
		return addr, server.Deny
	case addr == datapath.Reflector(aliases):
		return addr, server.Allow
	case t == resolver.TCP && bypassedAt != nil && time.Since(*bypassedAt) > bypassGrace:
		return addr, server.Deny // the client reconnects, to kube-dns
	case t != resolver.TCP || want.Datapath == nil || !aliases.Contains(addr):
		return addr, server.Allow
	}
	key, ok := want.Datapath.ClientOf(addr)
	if !ok {
		return addr, server.Deny
	}
	switch pod := want.Datapath.PodOf(key); l.admitPod(key) {
	case serve:
		return pod, server.Allow
	case serveCached:
		return pod, server.CacheOnly
	default:
		return pod, server.Deny
	}
}

func (l *listener) capacityChanged(client netip.Addr) {
	defer l.beat()
	l.mu.Lock()
	defer l.mu.Unlock()
	// A client's capacity includes the total, so others may have regained theirs.
	for _, c := range append(slices.Collect(maps.Keys(l.busy)), client) {
		if l.busy[c] = !l.HasCapacity(c); !l.busy[c] {
			delete(l.busy, c)
		}
	}
	if d := l.want.Load().Datapath; d != nil {
		d.SetBusy(l.busy)
	}
}

// hostBusy reports whether the listener lacks capacity for a host-network client.
func (l *listener) hostBusy() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	for client := range l.busy {
		if want := l.want.Load(); !want.Pods[client] && (want.Datapath == nil || !want.Datapath.IsPod(client)) {
			return true
		}
	}
	return false
}

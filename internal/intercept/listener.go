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

	"github.com/dnsguard/dnsguard/datapath"
	"github.com/dnsguard/dnsguard/iptables"
	"github.com/dnsguard/dnsguard/resolver"
	"github.com/dnsguard/dnsguard/resolver/server"
)

// listener connects the socket server to the lease table and reports its capacity to the kernel.
type listener struct {
	*server.Server
	want     *atomic.Pointer[steeringState]
	admitPod func(datapath.Key) action
	sockets  []netip.AddrPort // guarded by steering.mu

	mu   sync.Mutex
	busy map[netip.Addr]bool // clients without capacity; the zero address stands for all
}

func newListener(r *resolver.Resolver, want *atomic.Pointer[steeringState], admitPod func(datapath.Key) action) *listener {
	const receiveBuffer = 2 << 20 // bytes per address, for about 2,500 queries
	l := &listener{want: want, admitPod: admitPod, busy: map[netip.Addr]bool{}}
	l.Server = server.New(r, server.Config{
		ReceiveBuffer: receiveBuffer, Control: iptables.Transparent, Admit: l.admit, OnCapacity: l.capacityChanged,
	})
	return l
}

// bind opens the sockets on addr unless they are open.
func (l *listener) bind(ctx context.Context, addr netip.AddrPort) error {
	if slices.Contains(l.sockets, addr) {
		return nil
	}
	_, err := l.Listen(ctx, addr)
	if errors.Is(err, syscall.EADDRINUSE) {
		return fmt.Errorf("port %d is in use; stop the process that has it (ss -lnutp) or change intercept.listener.port", addr.Port())
	}
	if err == nil {
		l.sockets = append(l.sockets, addr)
	}
	return err
}

// closeUnused closes the sockets that no path leads to.
func (l *listener) closeUnused(paths []listenerPath) {
	l.sockets = slices.DeleteFunc(l.sockets, func(addr netip.AddrPort) bool {
		unused := !slices.ContainsFunc(paths, func(p listenerPath) bool { return p.socket == addr })
		if unused {
			l.Remove(addr)
		}
		return unused
	})
}

// admit checks the lease of a pod behind an alias. Any other peer was admitted by the rules.
func (l *listener) admit(peer netip.AddrPort, t resolver.Transport) (netip.Addr, server.Access) {
	want, addr := l.want.Load(), peer.Addr()
	aliases := want.Aliases4
	if addr.Is6() {
		aliases = want.Aliases6
	}
	switch {
	case addr == datapath.Reflector(aliases):
		return addr, server.Allow
	case t == resolver.TCP && !want.Active:
		return addr, server.Deny // the client reconnects, to kube-dns
	case t != resolver.TCP || want.Datapath == nil || !aliases.Contains(addr):
		return addr, server.Allow
	}
	key, ok := want.Datapath.ClientOf(addr)
	if !ok {
		return addr, server.Deny
	}
	switch l.admitPod(key) {
	case serve:
		return key.Client, server.Allow
	case serveCached:
		return key.Client, server.CacheOnly
	default:
		return key.Client, server.Deny
	}
}

func (l *listener) capacityChanged(client netip.Addr) {
	l.mu.Lock()
	defer l.mu.Unlock()
	// A client's capacity includes the total, so others may have regained theirs.
	for _, c := range append(slices.Collect(maps.Keys(l.busy)), client) {
		if l.busy[c] = !l.HasCapacity(c); !l.busy[c] {
			delete(l.busy, c)
		}
		if d := l.want.Load().Datapath; d != nil {
			d.SetBusy(c, l.busy[c])
		}
	}
}

// hostBusy reports whether the listener lacks capacity for a host-network client.
func (l *listener) hostBusy() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	for client := range l.busy {
		if !l.want.Load().isPod(client) {
			return true
		}
	}
	return false
}

//go:build linux

package listener

import (
	"errors"
	"net/netip"
	"testing"
	"time"

	"github.com/dnsguard/dnsguard/resolver"
	"github.com/dnsguard/dnsguard/resolver/server"
)

// expectAdmitted checks the access of a TCP peer, and which client it stands for.
func (f *fake) expectAdmitted(peer, client netip.Addr, want server.Access) {
	f.Helper()
	if as, got := f.manager.listener.admit(netip.AddrPortFrom(peer, 40000), resolver.TCP, 0); as != client || got != want {
		f.Errorf("%v has access %d as %v, want %d as %v", peer, got, as, want, client)
	}
}

func TestListenerAdmitsHostClients(t *testing.T) {
	run(t, func(f *fake) {
		f.expectAdmitted(nodeIP, nodeIP, server.Deny)
		f.locked(func() { f.status.ListenerErr = nil })
		sleep(checkInterval)
		f.expectAdmitted(nodeIP, nodeIP, server.Allow)
	}, func(f *fake) { f.status.ListenerErr = errors.New("no nftables") })
}

// A node that is cut off cannot answer, so clients with an open connection must not wait for it.
func TestBypassEndsOldConnections(t *testing.T) {
	run(t, func(f *fake) {
		for _, tt := range []struct {
			active bool
			age    time.Duration
			want   server.Access
		}{
			{true, time.Hour, server.Allow},
			{false, 2 * bypassGrace, server.Deny},
			{false, bypassGrace / 2, server.Allow},
		} {
			f.update(func(s *State) {
				s.Clients = NoClients
				if tt.active {
					s.Clients = AllClients
				}
			})
			if _, got := f.manager.listener.admit(netip.AddrPortFrom(nodeIP, 40000), resolver.TCP, tt.age); got != tt.want {
				f.Errorf("%+v: got access %d", tt, got)
			}
		}
	})
}

// A client that is disconnected any sooner reconnects to the listener, and is disconnected again.
func TestConnectionsEndAfterRulesChange(t *testing.T) {
	run(t, func(f *fake) {
		got := server.Deny
		query := func() { _, got = f.manager.listener.admit(netip.AddrPortFrom(nodeIP, 40000), resolver.TCP, time.Hour) }
		f.locked(func() { f.beforeSync = query })
		f.update(func(s *State) { s.Clients = NoClients })
		if got != server.Allow {
			f.Errorf("an open connection has access %d while the rules still lead to the listener", got)
		}
	})
}

func TestListenerChecksLeases(t *testing.T) {
	run(t, func(f *fake) {
		for _, f.podAccess = range []server.Access{server.Allow, server.Deny, server.CacheOnly} {
			f.expectAdmitted(podSNATAddr, podKey.Client, f.podAccess)
		}
		f.expectAdmitted(podSNATAddr.Next(), podSNATAddr.Next(), server.Deny)
	})
}

func TestHostClientsOutlastPods(t *testing.T) {
	run(t, func(f *fake) {
		f.podAccess = server.Allow
		f.update(func(s *State) { s.Clients = HostClients })
		for peer, want := range map[netip.Addr]server.Access{nodeIP: server.Allow, podSNATAddr: server.Deny} {
			if _, got := f.manager.listener.admit(netip.AddrPortFrom(peer, 40000), resolver.TCP, time.Hour); got != want {
				f.Errorf("an open connection from %v has access %d, want %d", peer, got, want)
			}
		}
		f.expectAdmitted(podSNATAddr, podKey.Client, server.Allow) // it was redirected at the last moment
	})
}

func TestExclusionEndsOldConnections(t *testing.T) {
	run(t, func(f *fake) {
		f.podAccess = server.Allow
		for name, tt := range map[string]struct {
			excluded, peer netip.Addr
			age            time.Duration
			want           server.Access
		}{
			"pod":                   {podKey.Client, podSNATAddr, time.Hour, server.Deny},
			"pod without eBPF":      {podKey.Client, podKey.Client, time.Hour, server.Deny},
			"new connection":        {podKey.Client, podSNATAddr, bypassGrace / 2, server.Allow},
			"another pod":           {podKey.Client.Next(), podSNATAddr, time.Hour, server.Allow},
			"only its SNAT address": {podSNATAddr, podSNATAddr, time.Hour, server.Allow},
		} {
			f.update(func(s *State) { s.Exclude = []netip.Prefix{netip.PrefixFrom(tt.excluded, tt.excluded.BitLen())} })
			if _, got := f.manager.listener.admit(netip.AddrPortFrom(tt.peer, 40000), resolver.TCP, tt.age); got != tt.want {
				f.Errorf("%s: got access %d, want %d", name, got, tt.want)
			}
		}
	})
}

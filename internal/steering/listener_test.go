package steering

import (
	"errors"
	"net/netip"
	"testing"

	"github.com/dnsguard/dnsguard/resolver"
	"github.com/dnsguard/dnsguard/resolver/server"
)

// expectAdmitted checks the access of a TCP peer, and which client it stands for.
func (f *fake) expectAdmitted(peer, client netip.Addr, want server.Access) {
	f.Helper()
	if as, got := f.steering.listener.admit(netip.AddrPortFrom(peer, 40000), resolver.TCP); as != client || got != want {
		f.Errorf("%v has access %d as %v, want %d as %v", peer, got, as, want, client)
	}
}

func TestListenerAdmitsHostClients(t *testing.T) {
	run(t, func(f *fake) {
		f.expectAdmitted(nodeIP, nodeIP, server.Deny)
		f.locked(func() { f.status.ListenerErr = nil })
		sleep(checkInterval)
		f.expectAdmitted(nodeIP, nodeIP, server.Allow)

		f.update(func(s *State) { s.Active = false })
		sleep(bypassGrace / 2)
		f.expectAdmitted(nodeIP, nodeIP, server.Allow)
		sleep(bypassGrace)
		f.expectAdmitted(nodeIP, nodeIP, server.Deny)
	}, func(f *fake) { f.status.ListenerErr = errors.New("no nftables") })
}

func TestListenerChecksLeases(t *testing.T) {
	run(t, func(f *fake) {
		for _, f.podAccess = range []server.Access{server.Allow, server.Deny, server.CacheOnly} {
			f.expectAdmitted(podAlias, podKey.Client, f.podAccess)
		}
		f.expectAdmitted(podAlias.Next(), podAlias.Next(), server.Deny)
	})
}

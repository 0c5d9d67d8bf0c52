package intercept

import (
	"net/netip"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/dnsguard/dnsguard/resolver"
	"github.com/dnsguard/dnsguard/resolver/server"
)

func TestListenerAdmitsHostClients(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := &listener{want: new(atomic.Pointer[steeringState])}
		l.want.Store(&steeringState{Settings: new(Settings)})
		expect := func(when string, want server.Access) {
			t.Helper()
			if _, got := l.admit(netip.AddrPortFrom(nodeIP, 40000), resolver.TCP); got != want {
				t.Errorf("%s: access %d, want %d", when, got, want)
			}
		}
		expect("without the table", server.Deny)
		l.hasTable.Store(true)
		expect("steering", server.Allow)
		l.bypassedAt.Store(new(time.Now()))
		time.Sleep(bypassGrace / 2)
		expect("just switched off", server.Allow)
		time.Sleep(bypassGrace)
		expect("switched off", server.Deny)
	})
}

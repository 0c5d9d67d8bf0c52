//go:build linux

package intercept

import (
	"net/netip"
	"testing"
	"time"

	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/resolver"
)

func TestQueryThatWaitsForItsProbe(t *testing.T) {
	const fast, slow = resolver.ReinjectAfter - time.Millisecond, resolver.ReinjectAfter + time.Millisecond
	for name, tt := range map[string]struct {
		probe                  time.Duration
		allowed, stubZone, syn bool
		early                  int
	}{
		"fast probe":     {probe: fast},
		"slow probe":     {probe: slow, early: 1},
		"allowed before": {probe: slow, allowed: true},
		"stub zone":      {probe: slow, stubZone: true},
		"TCP":            {probe: slow, syn: true},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(f *fake) {
				if tt.allowed {
					f.expect(podA, forwarded, rtt)
					sleep(time.Minute)
				}
				f.setNetwork(func(netip.Addr) (uint16, time.Duration) { return dnswire.RcodeNoError, tt.probe })
				want, held := forwarded, tt.probe
				if tt.syn {
					want, held = replayed, 0
				}
				equal(f, "fate", new(<-f.send(podA, tt.syn)), want)
				sleep(time.Minute)
				equal(f, "early reinjections", &f.early, tt.early)
				equal(f, "time held before the resolver", &f.held, held)
			}, func(f *fake) { f.stubZone = tt.stubZone })
		})
	}
}

//go:build linux

package intercept

import (
	"testing"
	"time"

	"github.com/dnsguard/dnsguard/resolver/server"
)

// No query is needed to detect this outage, and nothing changes while it lasts.
func TestHoursWithoutEndpoints(t *testing.T) {
	run(t, func(f *fake) {
		f.expect(podA, forwarded, rtt)
		f.setNetwork(down)
		f.update(func(s *Settings) { s.NoEndpoints = true })
		sleep(checkTime)
		for hour := range byte(7) {
			newPod := pod(10 + hour)
			f.expectState(Outage, "")
			f.expect(podA, forwarded, 0)
			f.expect(newPod, cachedOnly, 0)
			equal(f, "SYN", new(<-f.send(newPod, true)), replayed)
			equal(f, "TCP query", new(f.interceptor.admit(newPod)), server.CacheOnly)
			equal(f, "liveness", new(f.interceptor.Stalled() <= resyncInterval), true)
			sleep(time.Hour)
		}
	})
}

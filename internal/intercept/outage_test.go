//go:build linux

package intercept

import (
	"testing"
	"time"

	"github.com/dnsguard/dnsguard/internal/health"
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

const notReady = "intercept-waiting: waiting for the first response"

func withoutEndpoints(f *fake) {
	f.network = down
	f.settings.NoEndpoints = true
}

func TestStartWithoutEndpoints(t *testing.T) {
	run(t, func(f *fake) {
		sleep(checkTime)
		f.expectState(Outage, notReady)
		f.expect(podA, cachedOnly, 0)

		f.locked(func() { f.delay = time.Minute })
		sleep(time.Second)
		f.expectState(Slow, notReady)
		f.locked(func() { f.delay = 0 })

		f.update(func(s *Settings) { s.NoEndpoints = false }) // the watch fails
		sleep(6 * time.Hour)
		f.expectState(Outage, notReady)
		f.expect(podA, cachedOnly, 0)

		f.setHealth(healthy, health.Healthy)
		f.expectState(Serving, "")
	}, withoutEndpoints)
}

// A node that cannot reach kube-dns must stop intercepting when that recovers.
func TestStartWithoutEndpointsWhileCutOff(t *testing.T) {
	for _, checkAccess := range []bool{true, false} {
		run(t, func(f *fake) {
			sleep(checkTime)
			f.expectState(Outage, notReady)
			<-f.send(podA, false)

			f.setNetwork(dropFrom(nodeIP))
			f.update(func(s *Settings) { s.NoEndpoints = false })
			sleep(3 * time.Second)
			for range 60 {
				f.expectState(Waiting, notReady)
				sleep(time.Second)
			}
		}, withoutEndpoints, func(f *fake) { f.settings.CheckAccess = checkAccess })
	}
}

func TestStartWithSilentEndpoints(t *testing.T) {
	run(t, func(f *fake) {
		sleep(time.Minute)
		f.expectState(Waiting, notReady)
	}, func(f *fake) { f.network = down })
}

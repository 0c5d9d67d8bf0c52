package kube

import (
	"slices"
	"sync/atomic"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
)

func TestServiceIndex(t *testing.T) {
	type spec = corev1.ServiceSpec
	changes := make(chan string, 100)
	c := onlyDNS
	c.OnServiceChange = func(n Name) { changes <- n.Name }
	service := func(name string) *corev1.Service {
		return dnsService(func(s *corev1.Service) { s.Namespace, s.Name = "shop", name })
	}
	withWatcher(t, c, func(a *apiServer) {
		withDNS(a)
		a.put(service("cart"), service("same"), service("old"))
		a.down = true
	}, func(t *testing.T, r *fixture) {
		cart := service("cart")
		edit := func(change func(*spec)) func() {
			return func() {
				change(&cart.Spec)
				r.put(cart)
			}
		}
		down := func(down bool) func() {
			return func() {
				r.configure(func() { r.down = down })
				r.disconnect()
			}
		}
		for _, step := range []struct {
			name    string
			do      func()
			changed []string
			cart    ServiceType
			current bool
		}{
			{"before the first list", func() {}, nil, ServiceUnknown, false},
			{"first list", down(false), nil, ServiceClusterIP, true},
			{"selector", edit(func(s *spec) { s.Selector = map[string]string{"app": "cart"} }), nil, ServiceClusterIP, true},
			{"port", edit(func(s *spec) { s.Ports[0].Port++ }), nil, ServiceClusterIP, true},
			{"dual stack", edit(func(s *spec) { s.ClusterIPs = append(s.ClusterIPs, "fd00::1") }), []string{"cart"}, ServiceClusterIP, true},
			{"ExternalName", edit(func(s *spec) { *s = spec{Type: "ExternalName", ExternalName: "a.example"} }), []string{"cart"}, ServiceExternalName, true},
			{"other target", edit(func(s *spec) { s.ExternalName = "b.example" }), []string{"cart"}, ServiceExternalName, true},
			{"deleted", func() { r.remove(cart) }, []string{"cart"}, ServiceAbsent, true},
			{"created", edit(func(s *spec) { *s = spec{ClusterIP: "None"} }), []string{"cart"}, ServiceHeadless, true},
			{"outage", down(true), nil, ServiceHeadless, false},
			{"relist", func() {
				r.put(service("cart"), service("new"))
				r.remove(service("old"))
				r.compact()
				down(false)()
			}, []string{"cart", "new", "old"}, ServiceClusterIP, true},
		} {
			step.do()
			r.after(3 * time.Minute)
			var changed []string
			for len(changes) > 0 {
				changed = append(changed, <-changes)
			}
			slices.Sort(changed)
			got, current := r.watcher.Service(Name{"shop", "cart"})
			if !slices.Equal(changed, step.changed) || got.Type != step.cart || current != step.current {
				t.Errorf("%s: changed %v, type %d, current %v; want %v, %d, %v", step.name, changed, got.Type, current, step.changed, step.cart, step.current)
			}
		}
	})
}

// After 410 Gone the reflector backs off before it relists. No request fails, but events are
// missed.
func TestServiceIndexExpired(t *testing.T) {
	c := onlyDNS
	c.OnServiceChange = func(Name) {}
	withWatcher(t, c, withDNS, func(t *testing.T, r *fixture) {
		check := func(when string, wait time.Duration, want bool) {
			r.after(wait)
			if _, current := r.watcher.Service(kubeDNS); current != want {
				t.Errorf("%s: current = %v", when, current)
			}
		}
		r.after(time.Minute)
		r.disconnect()
		check("after resuming", time.Minute, true)
		r.compact()
		r.disconnect()
		check("before the relist", 100*time.Millisecond, false)
		check("after the relist", time.Minute, true)
	})
}

func TestServicesLost(t *testing.T) {
	var lost atomic.Int32
	c := onlyDNS
	c.OnServiceChange, c.OnServicesLost = func(Name) {}, func() { lost.Add(1) }
	withWatcher(t, c, func(a *apiServer) {
		withDNS(a)
		a.down = true
	}, func(t *testing.T, r *fixture) {
		expect := func(when string, wait time.Duration, want int32) {
			t.Helper()
			r.after(wait)
			if got := lost.Swap(0); got != want {
				t.Errorf("%s: reported %d times, want %d", when, got, want)
			}
		}
		setDown := func(down bool) {
			r.configure(func() { r.down = down })
			r.disconnect()
		}
		expect("before the first list", time.Minute, 0)
		for range 3 {
			setDown(false)
			expect("routine reconnects", time.Hour, 0) // the reflector's watches last 5 to 10 minutes
			// The current watch may just have begun. client-go backs off if one ends within 1 s and
			// had no event.
			r.put(dnsService())
			expect("an event", 0, 0)
			r.disconnect()
			expect("a closed connection", time.Minute, 0)
			setDown(true)
			expect("the start of an outage", maxInterruption-time.Millisecond, 0)
			expect("an outage", time.Millisecond, 1)
			expect("the rest of the outage", time.Hour, 0)
		}
	})
}

package kube

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// fleet is many nodes that watch one fake API server.
type fleet struct {
	*apiServer
	watchers []*Watcher
}

// withFleet runs test once the nodes have been watching for a while. Their watches on all Services
// and Namespaces appear to hold that many objects, which the server would take too long to send.
func withFleet(t *testing.T, nodes, objects int, prepare func(*apiServer), test func(*testing.T, *fleet)) {
	synctest.Test(t, func(t *testing.T) {
		f := &fleet{apiServer: startAPI(t)}
		withDNS(f.apiServer)
		prepare(f.apiServer)
		ctx, cancel := context.WithCancel(t.Context())
		defer time.Sleep(maxRecovery) // for the reflectors that are backing off
		defer cancel()
		for range nodes {
			api, err := newAPI(f.config())
			must(t, err)
			w := New(Config{
				Source:          api,
				DNSService:      kubeDNS,
				NodeName:        thisNode,
				OnChange:        func(*State) {},
				OnProblem:       func(WatchStats) {},
				OnServiceChange: func(Name) {},
			})
			f.watchers = append(f.watchers, w)
			api.start(ctx, w.watches)
		}
		synctest.Wait()
		f.wantCurrent(t, "at the start")
		time.Sleep(3 * time.Minute)
		all := make(map[Name]any, objects)
		for i := range objects {
			all[Name{Name: fmt.Sprint(i)}] = nil
		}
		for _, w := range f.watchers {
			for _, large := range []*watch{w.allServices, w.namespaces} {
				large.mu.Lock()
				large.objects = maps.Clone(all)
				large.mu.Unlock()
			}
		}
		f.takeRequests()
		test(t, f)
	})
}

func (f *fleet) wantCurrent(t *testing.T, when string) {
	t.Helper()
	synctest.Wait()
	for _, w := range f.watchers {
		for _, watch := range w.watches {
			watch.mu.Lock()
			current := watch.current()
			watch.mu.Unlock()
			if !current {
				t.Fatalf("%s: %s is not current", when, watch.name)
			}
		}
	}
}

// restart expires all resource versions, and returns when the server accepts connections again.
func (f *fleet) restart(outage time.Duration) {
	f.configure(func() { f.down = outage > 0 })
	f.compact()
	f.disconnect()
	time.Sleep(outage)
	f.configure(func() { f.down = false })
}

// peak returns the largest share of the nodes that began to list path within any 5 s. Every list
// begins with a streaming request, even if the server rejects it.
func peak(requests []request, path string, nodes int) float64 {
	requests = slices.DeleteFunc(slices.Clone(requests), func(r request) bool {
		return r.path != path || !r.query.Has("sendInitialEvents")
	})
	compareTime := func(r request, t time.Time) int { return r.at.Compare(t) }

	most := 0
	for i, first := range requests {
		n, _ := slices.BinarySearchFunc(requests[i:], first.at.Add(5*time.Second), compareTime)
		most = max(most, n)
	}
	return float64(most) / float64(nodes)
}

func TestRelistsAreSpread(t *testing.T) {
	const nodes = 200
	for _, tt := range []struct {
		name        string
		outage      time.Duration
		noWatchList bool
		maxPeak     float64 // an even spread gives 1/12
	}{
		{"another replica takes over", 0, false, 0.25},
		{"a server without streaming lists", 0, true, 0.25},
		{"a quick restart", 2 * time.Second, false, 0.35},
		{"a long outage", 100 * time.Second, false, 0.4},
	} {
		t.Run(tt.name, func(t *testing.T) {
			withFleet(t, nodes, 3000, func(a *apiServer) { a.noWatchList = tt.noWatchList }, func(t *testing.T, f *fleet) {
				f.restart(tt.outage)
				time.Sleep(maxRecovery)
				f.wantCurrent(t, "a minute after the server's return")
				requests := f.takeRequests()
				for _, path := range []string{"/api/v1/services", "/api/v1/namespaces"} {
					if got := peak(requests, path, nodes); got == 0 || got > tt.maxPeak {
						t.Errorf("%.2f of the nodes listed %s within 5 s, want at most %.2f", got, path, tt.maxPeak)
					}
				}
			})
		})
	}
}

func TestOnlyLargeRelistsAreDelayed(t *testing.T) {
	const (
		nodes        = 20
		firstBackoff = 1600 * time.Millisecond
	)
	healthy := func(*apiServer) {}
	t.Run("resumed watches", func(t *testing.T) {
		withFleet(t, nodes, 3000, healthy, func(t *testing.T, f *fleet) {
			f.disconnect()
			f.wantCurrent(t, "after a reconnect")
		})
	})
	t.Run("a small cluster", func(t *testing.T) {
		withFleet(t, nodes, 40, healthy, func(t *testing.T, f *fleet) {
			f.restart(0)
			time.Sleep(firstBackoff)
			f.wantCurrent(t, "after one backoff")
		})
	})
	t.Run("the DNS Service and the node's pods", func(t *testing.T) {
		withFleet(t, nodes, 3000, func(a *apiServer) {
			for i := range 250 {
				a.put(runningPod("shop", fmt.Sprint("web-", i), "10.244.1.5"))
			}
		}, func(t *testing.T, f *fleet) {
			f.restart(0)
			time.Sleep(firstBackoff)
			synctest.Wait()
			for _, w := range f.watchers {
				for _, small := range []*watch{w.service, w.slices, w.pods} {
					if s := small.stats(); s.Age != 0 {
						t.Fatalf("after one backoff: %+v", s)
					}
				}
			}
		})
	})
}

package freshness

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/internal/kube"
	"github.com/dnsguard/dnsguard/resolver/cache"
)

// fakeWatch is the state of a watch with the Services cart, db and ext in the namespace shop.
type fakeWatch string

const (
	current  fakeWatch = "current"
	failing  fakeWatch = "failing"
	unsynced fakeWatch = "unsynced"
)

func (w fakeWatch) Service(name kube.Name) (kube.ServiceType, bool) {
	typ, ok := map[string]kube.ServiceType{
		"shop/cart": kube.ServiceClusterIP, "shop/db": kube.ServiceHeadless, "shop/ext": kube.ServiceExternalName,
	}[name.String()]
	if w == unsynced {
		typ = kube.ServiceUnknown
	} else if !ok {
		typ = kube.ServiceAbsent
	}
	return typ, w == current
}

var (
	full     = cache.TTLPolicy{Positive: 30 * time.Second, Negative: 30 * time.Second, Stale: time.Hour}
	short    = cache.TTLPolicy{Positive: 2 * time.Second, Negative: 2 * time.Second, Stale: time.Hour}
	headless = cache.TTLPolicy{Positive: 2 * time.Second, Negative: 2 * time.Second, Stale: 5 * time.Minute}
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func clusterName(prefix string) []byte { return must(dnswire.ParseName(prefix + ".cluster.local")) }

func TestLimit(t *testing.T) {
	for _, tt := range []struct {
		watch fakeWatch
		name  string
		want  cache.TTLPolicy
	}{
		{current, "cart.shop.svc", full},
		{current, "ext.shop.svc", cache.TTLPolicy{Positive: full.Positive, Negative: short.Negative, Stale: full.Stale}},
		{current, "missing.shop.svc", full},
		{current, "db.other.svc", full},
		{current, "api.example.com.shop.svc", full},
		{current, "db.shop.svc.cluster.local.svc", full},
		{current, "_http._tcp.cart.shop.svc", short},
		{current, "10-244-0-7.cart.shop.svc", short},
		{current, "db.shop.svc", headless},
		{current, "db-0.db.shop.svc", headless},
		{failing, "cart.shop.svc", short},
		{failing, "missing.shop.svc", short},
		{failing, "db.shop.svc", headless},
		{unsynced, "cart.shop.svc", headless},
		{unsynced, "shop.svc", full},
		{unsynced, "svc", full},
		{unsynced, "10-244-0-7.shop.pod", full},
		{unsynced, "db.shop.x\x03svc", full}, // the suffix matches inside a label
	} {
		tracker, name := must(New("cluster.local", tt.watch)), clusterName(tt.name)
		if got := tracker.Limit(name, full); got != tt.want {
			t.Errorf("%q, watch %s: got %v, want %v", tt.name, tt.watch, got, tt.want)
		}
		if got := tracker.Limit(name, cache.TTLPolicy{}); got != (cache.TTLPolicy{}) {
			t.Errorf("%q: limits of 0 were raised to %v", tt.name, got)
		}
		if got := tracker.IsExternalName(name); got != (tt.name == "ext.shop.svc") {
			t.Errorf("IsExternalName(%q) = %v", tt.name, got)
		}
	}
}

func TestChanged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tracker, start := must(New("cluster.local", current)), time.Now()
		var calls []string
		go tracker.Run(t.Context(), func(match func(string) bool) int {
			call := time.Since(start).String()
			for _, name := range []string{"cart.shop", "_http._tcp.cart.shop", "cart.other", "shop", "s0.shop", "s999.shop"} {
				if match(string(clusterName(name + ".svc"))) {
					call += " " + name
				}
			}
			calls = append(calls, call)
			return 0
		})
		tracker.Changed(kube.Name{Namespace: "shop", Name: "cart"})
		synctest.Wait()
		for i := range 1000 {
			tracker.Changed(kube.Name{Namespace: "shop", Name: fmt.Sprint("s", i)})
		}

		time.Sleep(9 * time.Second)
		for _, want := range []cache.TTLPolicy{short, full} {
			if got := tracker.Limit(clusterName("cart.shop.svc"), full); got != want {
				t.Errorf("%v after the change: got %v, want %v", time.Since(start), got, want)
			}
			time.Sleep(time.Second)
		}

		tracker.Changed(kube.Name{Namespace: "other", Name: "cart"})
		synctest.Wait()
		want := []string{"0s cart.shop _http._tcp.cart.shop", "1s s0.shop s999.shop", "11s cart.other"}
		if diff := cmp.Diff(want, calls); diff != "" {
			t.Errorf("invalidations (-want +got):\n%s", diff)
		}
		if len(tracker.changed) != 1 {
			t.Errorf("%d changes are retained, want 1", len(tracker.changed))
		}
	})
}

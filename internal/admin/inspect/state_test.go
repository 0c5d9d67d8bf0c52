package inspect

import (
	"net/netip"
	"testing"

	"github.com/dnsguard/dnsguard/internal/config"
	"github.com/dnsguard/dnsguard/internal/kube"
)

func TestParseClient(t *testing.T) {
	at := netip.MustParseAddr("10.244.0.7")
	watched := &config.Config{Kubernetes: config.Kubernetes{WatchPods: true}}
	pods := &State{Config: watched, Cluster: &kube.State{Clients: map[netip.Addr]kube.Client{at: {Namespace: "shop", Name: "cart"}}}}
	none := &State{Config: new(config.Config), Cluster: &kube.State{}}
	for _, tt := range []struct {
		from *State
		text string
		want netip.Addr
		ok   bool
	}{
		{pods, "", netip.Addr{}, true},
		{pods, "10.244.0.7", at, true},
		{pods, "::ffff:10.244.0.7", at, true},
		{pods, "shop/cart", at, true},
		{pods, "shop/car", netip.Addr{}, false},
		{pods, "10.244.0.8", netip.Addr{}, false},
		{none, "10.244.0.7", at, true},
		{none, "shop/cart", netip.Addr{}, false},
	} {
		if got, err := tt.from.ParseClient(tt.text); (err == nil) != tt.ok || tt.ok && got != tt.want {
			t.Errorf("%q: %v, %v", tt.text, got, err)
		}
	}
}

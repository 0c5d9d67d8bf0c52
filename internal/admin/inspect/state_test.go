//go:build linux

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

// dnsguard explain prints the address, which must not vary between runs.
func TestParseClientPrefersIPv4(t *testing.T) {
	v4, v6 := netip.MustParseAddr("10.244.0.7"), netip.MustParseAddr("fd00::7")
	cart := kube.Client{Namespace: "shop", Name: "cart"}
	s := &State{Cluster: &kube.State{Clients: map[netip.Addr]kube.Client{v6: cart, v4: cart}}}
	for range 100 { // the order of a map is random
		if got, err := s.ParseClient("shop/cart"); err != nil || got != v4 {
			t.Fatalf("got %v, %v; want %v", got, err, v4)
		}
	}
}

// dnsguard log keeps its predicate while pods come and go.
func TestSelectClientsFollowsThePod(t *testing.T) {
	v4, v6, later := netip.MustParseAddr("10.244.0.7"), netip.MustParseAddr("fd00::7"), netip.MustParseAddr("fd00::8")
	cart := kube.Client{Namespace: "shop", Name: "cart"}
	s := &State{Cluster: &kube.State{Clients: map[netip.Addr]kube.Client{v4: cart, v6: cart}}}
	selected, err := s.SelectClients(v4.String())
	if err != nil {
		t.Fatal(err)
	}
	for name, tt := range map[string]struct {
		client netip.Addr
		pod    string
		want   bool
	}{
		"the address":                   {v4, "", true},
		"the pod's other address":       {v6, "shop/cart", true},
		"the pod has a new address":     {later, "shop/cart", true},
		"the other address is reused":   {v6, "bank/ledger", false},
		"a client that is not in a pod": {later, "", false},
	} {
		if got := selected(tt.client, tt.pod); got != tt.want {
			t.Errorf("%s: selected = %v, want %v", name, got, tt.want)
		}
	}
}

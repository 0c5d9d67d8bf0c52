package ctguard_test

import (
	"context"
	"fmt"
	"log"
	"net/netip"
	"syscall"

	"github.com/dnsguard/dnsguard/ctguard"
	"github.com/dnsguard/dnsguard/ctguard/ctguardtest"
)

// A client is pinned to a DNS pod that has been replaced, and the guard deletes its conntrack
// entry.
func Example() {
	var (
		client    = netip.MustParseAddrPort("10.244.1.1:40000")
		clusterIP = netip.MustParseAddrPort("10.96.0.10:53")
		oldPod    = netip.MustParseAddrPort("10.244.0.3:53")
		newPod    = netip.MustParseAddrPort("10.244.0.4:53")
	)

	// This table is in memory. On a node, use ctnetlink.Open.
	table := &ctguardtest.Table{}
	table.Set(ctguard.Flow{
		Proto: syscall.IPPROTO_UDP,
		Orig:  ctguard.Tuple{Src: client, Dst: clusterIP},
		Reply: ctguard.Tuple{Src: oldPod, Dst: client},
	})

	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	guard, err := ctguard.New(ctguard.Config{
		Table:  table,
		Events: table,
		Host:   table,
		OnPurge: func(p ctguard.Purge) {
			fmt.Println(p.Flow, p.Reason)
			cancel() // a daemon would keep running
		},
	})
	if err != nil {
		log.Fatal(err)
	}

	// Call Update again whenever the Service or its EndpointSlices change.
	kubeDNS := ctguard.Service{
		Name:  "kube-system/kube-dns",
		Addrs: []netip.Addr{clusterIP.Addr()},
		Ports: []ctguard.Port{{
			Port:      clusterIP.Port(),
			Endpoints: []ctguard.Endpoint{{Addr: newPod, Serving: true}},
		}},
	}
	guard.Update(&ctguard.Snapshot{Services: []ctguard.Service{kubeDNS}})

	if err := guard.Run(ctx); err != nil {
		log.Fatal(err)
	}
	// Output: 10.244.1.1:40000 -> 10.96.0.10:53 => 10.244.0.3:53 endpoint_gone
}

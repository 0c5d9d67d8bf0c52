//go:build linux

package iptables_test

import (
	"fmt"
	"net/netip"

	"github.com/dnsguard/dnsguard/iptables"
)

func ExampleConfig_Socket() {
	linkLocal := netip.MustParseAddr("169.254.20.10")
	clusterIP := netip.MustParseAddr("10.96.0.10")
	c := iptables.Config{
		Addresses:  []netip.Addr{linkLocal},
		ClusterIPs: []netip.Addr{clusterIP},
		Listener:   iptables.Listener{Port: 9553},
	}
	fmt.Println(c.Socket(linkLocal), c.Socket(clusterIP))
	// Output: 169.254.20.10:9553 169.254.20.53:9553
}

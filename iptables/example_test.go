package iptables_test

import (
	"fmt"
	"net/netip"

	"github.com/dnsguard/dnsguard/iptables"
)

// Example prints the table that leads queries to 169.254.20.10 to the DNS Service.
func Example() {
	c := iptables.Config{
		Addresses:  []netip.Addr{netip.MustParseAddr("169.254.20.10")},
		ClusterIPs: []netip.Addr{netip.MustParseAddr("10.96.0.10")},
	}
	if err := c.Validate(); err != nil {
		fmt.Println(err)
	}
	fmt.Print(c.Rules())
	// Output:
	// table inet dnsguard-fallback {
	// 	chain query {
	// 		ip daddr 169.254.20.10 ct original zone set 5353 ip daddr set 10.96.0.10
	// 		ip daddr 10.96.0.10 ct state untracked ct original zone set 5354
	// 	}
	// 	chain answer {
	// 		ip saddr 10.96.0.10 ip saddr set 169.254.20.10
	// 	}
	// 	chain prerouting {
	// 		type filter hook prerouting priority -299; policy accept;
	// 		udp dport 53 jump query
	// 		tcp dport 53 jump query
	// 	}
	// 	chain output {
	// 		type route hook output priority -299; policy accept;
	// 		udp dport 53 jump query
	// 		tcp dport 53 jump query
	// 	}
	// 	chain input {
	// 		type filter hook input priority 110; policy accept;
	// 		th sport 53 ct direction reply ct original zone 5353 jump answer
	// 	}
	// 	chain postrouting {
	// 		type filter hook postrouting priority 110; policy accept;
	// 		th sport 53 ct direction reply ct original zone 5353 jump answer
	// 	}
	// }
}

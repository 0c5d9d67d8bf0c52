// Package iptables keeps the nftables table "inet dnsguard-fallback": the
// ordinary path of DNS queries that nobody has answered at the pod's link, where
// kube-proxy alone gives them none. It outlives the process on purpose.
//
// # A link-local address
//
// Pods may have an address as nameserver that no interface and no Service has,
// such as 169.254.20.10. The table writes the DNS Service's ClusterIP into such
// queries before connection tracking, kube-proxy translates them as all others,
// and the answer has its source written back when kube-proxy is done:
//
//	prerouting, output    -299  to 169.254.20.10:53: zone 5353, to 10.96.0.10
//	  (conntrack -200, kube-proxy's DNAT -100, and back at 100)
//	input, postrouting     110  answer in zone 5353: from 169.254.20.10
//
// So there is no list of endpoints that could grow stale, and no jump into
// chains of others, which would keep kube-proxy from deleting them. The zone
// keeps such a flow apart from one that the same port has to the ClusterIP.
//
// # What a dead NodeLocal DNSCache leaves
//
// NodeLocal DNSCache puts both addresses on an interface and exempts them from
// tracking. Killed, it leaves both, and kube-proxy translates nothing.
//
//   - A zone of their own has exempt queries tracked after all. Translated before
//     routing, they are not delivered to the interface.
//   - The node's own clients have the dead address as source, which only this node
//     knows: it is masqueraded where a packet leaves the node.
//
// An address on which a process listens is left alone: that NodeLocal lives. One that ends in order
// removes its interface, and one that starts makes it. Where dnsguard does not see that, the rules
// themselves look for the interface.
//
// # Limits
//
// A client on the node needs a route to the address, as it does for the
// ClusterIP: the default route will do. Where something else than netfilter
// translates the ClusterIP, the address leads nowhere; Status says so.
//
// Linux 5.2 (chains of type route in family inet). The package logs nothing and
// owns no metrics. Sources: nft(8), net/netfilter/nft_ct.c, xt_CT.c.
package iptables

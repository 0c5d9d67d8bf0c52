/* Anti-spoofing. A pod that can send as kube-dns can answer the daemon's upstream queries, and
 * so poison the cache of every pod on the node. */
#pragma once

#include "packet.h"

#define AF_INET 2
#define AF_INET6 10

/* The addresses and ports of kube-dns. Each address also has an entry with port 0, which
 * matches packets whose transport header is not visible. */
enum role { ROLE_SERVICE = 1, ROLE_ENDPOINT };
EXPORT(enum, role);
struct source { struct address address; __u32 port; };
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 16384);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct source);
	__type(value, __u8); /* enum role */
} protected_sources SEC(".maps");

/* The veths of local kube-dns pods. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 1024);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, __u32);
	__type(value, __u8);
} endpoint_veths SEC(".maps");

/* routed_here reports whether the node routes the packet's source through this veth. */
static __always_inline int routed_here(struct __sk_buff *skb, struct packet *p)
{
	const __u32 ifindex = skb->ifindex;
	struct bpf_fib_lookup fib = {.family = p->ipv6 ? AF_INET6 : AF_INET, .ifindex = ifindex};
	__builtin_memcpy(fib.ipv6_dst, &p->src, sizeof p->src);
	if (!p->ipv6)
		fib.ipv4_dst = p->src.words[3];
	long result = bpf_fib_lookup(skb, &fib, sizeof fib, 0);
	return (result == BPF_FIB_LKUP_RET_SUCCESS || result == BPF_FIB_LKUP_RET_NO_NEIGH) && fib.ifindex == ifindex;
}

/* is_spoofed reports whether a packet from a pod falsely claims to come from kube-dns. */
static __always_inline int is_spoofed(struct __sk_buff *skb, struct control *c, struct packet *p)
{
	__u32 port = bpf_ntohs(p->sport);
	/* This runs for every packet. The port filter spares nearly all of them the lookup. */
	if (p->l4 ? !port || !(c->protected_ports >> (port % 64) & 1) : !c->protected_ports)
		return 0;
	struct source source = {p->src, port};
	__u8 *role = bpf_map_lookup_elem(&protected_sources, &source);
	if (!role || !daemon_alive(c, bpf_ktime_get_ns()))
		return 0;
	/* Another bridged network may use the Service's address for a server of its own. Endpoints
	 * get no such exception: br_netfilter passes the reply to a masqueraded query up to the
	 * node whatever its destination MAC. */
	if (*role == ROLE_SERVICE && skb->pkt_type == PACKET_OTHERHOST && !to_node(skb))
		return 0;
	__u32 ifindex = skb->ifindex;
	return !bpf_map_lookup_elem(&endpoint_veths, &ifindex) && !routed_here(skb, p);
}

/* hides_behind_vlan reports whether a frame has a second VLAN tag behind one for VLAN 0. The
 * kernel strips such tags after tc has run, and would accept a packet that was never checked. */
static __always_inline int hides_behind_vlan(struct __sk_buff *skb, struct control *c)
{
	return skb->vlan_present && !(skb->vlan_tci & 0xfff) &&
	       (skb->protocol == bpf_htons(ETH_P_8021Q) || skb->protocol == bpf_htons(ETH_P_8021AD)) &&
	       c->protected_ports && daemon_alive(c, bpf_ktime_get_ns());
}

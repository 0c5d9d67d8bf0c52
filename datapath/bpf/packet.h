/* SPDX-License-Identifier: GPL-2.0-only OR MIT */
/* Parsing of Ethernet, IP and transport headers. */
#pragma once

#include <linux/if_ether.h>
#include <linux/if_packet.h>
#include <linux/in.h>
#include <linux/in6.h>
#include <linux/ip.h>
#include <linux/ipv6.h>
#include <linux/udp.h>
#include "common.h"

#define DNS_PORT bpf_htons(53)
#define DNS_QR bpf_htons(0x8000)
#define DNS_TC bpf_htons(0x0200)
#define DNS_RD bpf_htons(0x0100)
#define DNS_RA bpf_htons(0x0080)
#define DNS_AD bpf_htons(0x0020)
#define DNS_RCODE(flags) (bpf_ntohs(flags) & 15)
#define DNS_NOERROR 0
#define DNS_NXDOMAIN 3
#define DNS_MAX_NAME 255 /* bytes in wire format */

/* Offsets of the transport header in frames without IP options or extension headers. */
#define L4_IPV4 (ETH_HLEN + sizeof(struct iphdr))
#define L4_IPV6 (ETH_HLEN + sizeof(struct ipv6hdr))

struct dnshdr {
	__be16 id;
	__be16 flags;
	__be16 qdcount;
	__be16 ancount;
	__be16 nscount;
	__be16 arcount;
};

struct packet {
	struct address src, dst;
	__u32 l4; /* offset of the transport header; 0 if it was not found */
	__be16 sport, dport;
	__u8 protocol, ipv6;
	__u8 irregular; /* a fragment, or has IP options or extension headers */
};

/* The layout is that of bpf_sock_tuple.ipv6. */
struct tuple {
	struct address src;
	struct address dst;
	__be16 sport;
	__be16 dport;
};

/* The MAC addresses of the node's interfaces. */
struct mac {
	__u8 bytes[ETH_ALEN];
};
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 8192);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct mac);
	__type(value, __u8);
} node_macs SEC(".maps");

/* The veths that are ports of Open vSwitch. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 8192);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, __u32);
	__type(value, __u8);
} ovs_ports SEC(".maps");

static __always_inline struct address mapped(__be32 ipv4)
{
	return (struct address){{0, 0, bpf_htonl(0xffff), ipv4}};
}

static __always_inline int is_mapped(struct address *a)
{
	return !(a->words[0] | a->words[1] | (a->words[2] ^ bpf_htonl(0xffff)));
}

static __always_inline int same_address(struct address *a, struct address *b)
{
	__u32 differs = 0;
	UNROLL for (int i = 0; i < 4; i++)
		differs |= a->words[i] ^ b->words[i];
	return !differs;
}

/* HEADER points ptr at the header at an offset below 256, and yields 0 if the frame is too short.
 * Like skb_header_pointer it copies to buffer only if it must, because the helper call would
 * double the cost of every packet. */
#define HEADER(skb, offset, ptr, buffer) ({                                   \
	int _ok = 1;                                                          \
	ptr = (void *)(long)skb->data + BOUND(offset, 255);                   \
	if ((void *)(ptr + 1) > (void *)(long)skb->data_end) {                \
		ptr = &buffer;                                                \
		_ok = !bpf_skb_load_bytes(skb, offset, ptr, sizeof buffer);   \
	}                                                                     \
	_ok;                                                                  \
})

static __always_inline int parse_ipv4(struct __sk_buff *skb, const __u32 l3, struct packet *p)
{
	const __be16 more_fragments = bpf_htons(0x2000);
	const __be16 fragment_offset = bpf_htons(0x1fff);
	const __u8 without_options = 0x45; /* version 4, and a header of 5 words */
	struct iphdr buffer, *ip;
	if (!HEADER(skb, l3, ip, buffer))
		return 0;
	p->src = mapped(ip->saddr);
	p->dst = mapped(ip->daddr);
	p->protocol = ip->protocol;
	p->irregular = *(__u8 *)ip != without_options || ip->frag_off & (more_fragments | fragment_offset);
	p->l4 = ip->frag_off & fragment_offset ? 0 : l3 + 4 * ip->ihl;
	return 1;
}

/* parse_ipv6 skips the header of a first fragment, but no other extension header. */
static __always_inline int parse_ipv6(struct __sk_buff *skb, const __u32 l3, struct packet *p)
{
	struct ipv6hdr buffer, *ip;
	if (!HEADER(skb, l3, ip, buffer))
		return 0;
	__builtin_memcpy(&p->src, &ip->saddr, sizeof p->src);
	__builtin_memcpy(&p->dst, &ip->daddr, sizeof p->dst);
	p->ipv6 = 1;
	p->protocol = ip->nexthdr;
	p->l4 = l3 + sizeof *ip;
	if (ip->nexthdr == IPPROTO_FRAGMENT) {
		struct { __u8 nexthdr, reserved; __be16 offset; __be32 id; } fragment = {};
		const __be16 offset_mask = bpf_htons(0xfff8);
		if (!bpf_skb_load_bytes(skb, p->l4, &fragment, sizeof fragment) && !(fragment.offset & offset_mask))
			p->protocol = fragment.nexthdr;
		p->l4 += sizeof fragment;
		p->irregular = 1;
	}
	if (p->protocol != IPPROTO_UDP && p->protocol != IPPROTO_TCP && p->protocol != IPPROTO_ICMPV6) {
		p->l4 = 0;
		p->irregular = 1;
	}
	/* Mapped addresses are invalid on the wire, and would match IPv4 map entries. */
	return !is_mapped(&p->src) && !is_mapped(&p->dst);
}

/* parse fills the zeroed p from the IP header at offset l3, and returns 0 if there is none.
 * The ports stay 0 unless a UDP or TCP header is found. */
static __always_inline int parse(struct __sk_buff *skb, const __u32 l3, struct packet *p)
{
	if (skb->protocol == bpf_htons(ETH_P_IP)) {
		if (!parse_ipv4(skb, l3, p))
			return 0;
	} else if (skb->protocol != bpf_htons(ETH_P_IPV6) || !parse_ipv6(skb, l3, p)) {
		return 0;
	}

	if (!p->l4 || (p->protocol != IPPROTO_UDP && p->protocol != IPPROTO_TCP))
		return 1;
	struct { __be16 source, dest; } buffer, *ports;
	if (HEADER(skb, p->l4, ports, buffer)) {
		p->sport = ports->source;
		p->dport = ports->dest;
	} else {
		p->l4 = 0;
	}
	return 1;
}

static __always_inline int is_icmp(struct packet *p)
{
	return p->protocol == IPPROTO_ICMP || p->protocol == IPPROTO_ICMPV6;
}

/* parse_quoted is parse for the packet that an ICMP error quotes. It returns 0 unless that is UDP. */
static __always_inline int parse_quoted(struct __sk_buff *skb, struct packet *icmp, struct packet *quoted)
{
	const __u32 icmp_header = 8;
	return icmp->l4 && parse(skb, icmp->l4 + icmp_header, quoted) && quoted->protocol == IPPROTO_UDP;
}

/* udp_payload returns the offset of the DNS message in a UDP packet. */
static __always_inline __u32 udp_payload(struct packet *p)
{
	return p->l4 + sizeof(struct udphdr);
}

/* is_plain_datagram reports whether a UDP packet is exactly one complete datagram, long
 * enough for a DNS header. The daemon relies on this when it parses a frame. */
static __always_inline int is_plain_datagram(struct __sk_buff *skb, struct packet *p)
{
	struct udphdr buffer, *udp;
	if (p->irregular || !p->sport || skb->gso_segs > 1 || skb->vlan_present)
		return 0;
	if (!HEADER(skb, p->l4, udp, buffer))
		return 0;
	__u32 length = bpf_ntohs(udp->len);
	return length >= sizeof *udp + sizeof(struct dnshdr) && p->l4 + length <= skb->len;
}

/* to_gateway reports whether a frame from a pod is addressed to the veth or to another interface
 * of the node, such as its bridge, as opposed to a neighbour on that bridge. On Open vSwitch any
 * unicast address counts: the gateway may be a logical router, which has no interface. */
static __always_inline int to_gateway(struct __sk_buff *skb)
{
	if (skb->pkt_type != PACKET_OTHERHOST)
		return skb->pkt_type == PACKET_HOST;
	struct mac dst = {};
	__u32 ifindex = skb->ifindex;
	return (!bpf_skb_load_bytes(skb, 0, &dst, sizeof dst) && bpf_map_lookup_elem(&node_macs, &dst)) ||
	       bpf_map_lookup_elem(&ovs_ports, &ifindex);
}

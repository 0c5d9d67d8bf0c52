/* SPDX-License-Identifier: GPL-2.0-only OR MIT */
/* Steering of pods' DNS-over-TCP connections to the listener.
 *
 *   pod:port -> server:53   <=>   SNAT address:port -> listener:port, on dnsguard0
 *
 * netfilter sees neither the pod's address nor its veth, so network policies do not match;
 * the access check replaces them. There is no connection table that a pod could fill: a connection
 * is steered exactly if the node has a socket for it. */
#pragma once

#include <linux/tcp.h>
#include <stddef.h>
#include "access.h"
#include "inject.h"

/* No socket can have this port, so the node answers segments to it with a reset. */
#define CLOSED_PORT 0

/* A SNAT address is stored as an offset into the SNAT range of the client's IP family. */
enum snat {
	SNAT_REFLECTOR = 1, /* see dnsguard_listener */
	SNAT_FIRST,
	SNAT_COUNT = 4096,
};
EXPORT(enum, snat);

struct listener {
	struct address address, snat_range;
	__u32 ifindex; /* of dnsguard0 */
	__u32 accepting;
	__u16 port;
	struct mac mac;
};
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 2); /* IPv4, IPv6 */
	__type(key, __u32);
	__type(value, struct listener);
} listeners SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, SNAT_COUNT);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct client);
	__type(value, __u32);
} snat_offsets SEC(".maps");

/* The way back from each SNAT address, recorded at its latest SYN. */
struct return_path {
	struct client client;
	struct mac macs[2];
};
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, SNAT_COUNT);
	__type(key, __u32);
	__type(value, struct return_path);
} return_paths SEC(".maps");

/* The veths of pods for which the listener has no capacity. Index 0 stands for all. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, SNAT_COUNT);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, __u32);
	__type(value, __u8);
} busy_clients SEC(".maps");

static __always_inline struct listener *get_listener(__u32 ipv6)
{
	return bpf_map_lookup_elem(&listeners, &ipv6);
}

/* translate rewrites the addresses and ports of p to those of t. It returns 0 on failure. */
static __always_inline int translate(struct __sk_buff *skb, struct packet *p, struct tuple *t)
{
	const __u32 both = 2 * sizeof(struct address);
	__u32 checksum = p->l4 + offsetof(struct tcphdr, check);
	__u32 diff = bpf_csum_diff(p->src.words, both, t->src.words, both, 0);
	__be32 ipv4[2] = {t->src.words[3], t->dst.words[3]};
	if (p->ipv6) {
		if (bpf_skb_store_bytes(skb, ETH_HLEN + offsetof(struct ipv6hdr, saddr), t, both, 0))
			return 0;
	} else {
		if (bpf_skb_store_bytes(skb, ETH_HLEN + offsetof(struct iphdr, saddr), ipv4, sizeof ipv4, 0))
			return 0;
		if (bpf_l3_csum_replace(skb, ETH_HLEN + offsetof(struct iphdr, check), 0, diff, 0))
			return 0;
	}
	return !bpf_l4_csum_replace(skb, checksum, 0, diff, BPF_F_PSEUDO_HDR) &&
	       !bpf_l4_csum_replace(skb, checksum, p->sport, t->sport, sizeof t->sport) &&
	       !bpf_l4_csum_replace(skb, checksum, p->dport, t->dport, sizeof t->dport) &&
	       !bpf_skb_store_bytes(skb, p->l4, &t->sport, sizeof t->sport + sizeof t->dport, 0);
}

static __always_inline int to_listener(struct __sk_buff *skb, struct packet *p, struct tuple *t, struct listener *l)
{
	if (translate(skb, p, t) && !bpf_skb_store_bytes(skb, 0, &l->mac, sizeof l->mac, 0))
		return bpf_redirect(l->ifindex, BPF_F_INGRESS);
	count(DROPPED_REWRITE_FAILED);
	return DROP;
}

/* has_syn_cookie reports whether a segment completes a handshake for which the listening
 * socket kept no state, as happens during another pod's SYN flood. */
static __always_inline int has_syn_cookie(struct bpf_sock *sk, int ipv6, struct tuple *t, struct tcphdr *tcp)
{
	union { struct ipv6hdr v6; struct iphdr v4; } ip = {};
	if (ipv6) {
		ip.v6.version = 6;
		__builtin_memcpy(&ip.v6.saddr, &t->src, sizeof t->src);
		__builtin_memcpy(&ip.v6.daddr, &t->dst, sizeof t->dst);
	} else {
		ip.v4.version = 4;
		ip.v4.saddr = t->src.words[3];
		ip.v4.daddr = t->dst.words[3];
	}
	tcp->dest = t->dport;
	return !bpf_tcp_check_syncookie(sk, &ip, sizeof ip, tcp, sizeof *tcp);
}

enum socket_state { NO_SOCKET, LISTENING, CONNECTED };

/* find_socket says what would receive the segment after translation to t. */
static __always_inline enum socket_state find_socket(struct __sk_buff *skb, int ipv6, struct tuple *t,
						     struct tcphdr *tcp)
{
	struct bpf_sock_tuple v4 = {.ipv4 = {t->src.words[3], t->dst.words[3], t->sport, t->dport}};
	struct bpf_sock *sk = ipv6 ? bpf_skc_lookup_tcp(skb, (void *)t, sizeof *t, BPF_F_CURRENT_NETNS, 0)
				   : bpf_skc_lookup_tcp(skb, &v4, sizeof v4.ipv4, BPF_F_CURRENT_NETNS, 0);
	if (!sk)
		return NO_SOCKET;
	int connected = 1;
	if (sk->state == BPF_TCP_LISTEN)
		connected = has_syn_cookie(sk, ipv6, t, tcp);
	else if (sk->state == BPF_TCP_TIME_WAIT) /* the pod may reuse the port on either path */
		connected = tcp->fin || tcp->rst;
	bpf_sk_release(sk);
	return connected ? CONNECTED : LISTENING;
}

static __always_inline int has_capacity(struct client *client)
{
	__u32 all = 0;
	return !bpf_map_lookup_elem(&busy_clients, &all) && !bpf_map_lookup_elem(&busy_clients, &client->ifindex);
}

/* within_syn_rate is a token bucket for a pod's SYNs. busy_clients lags while the daemon waits
 * for the CPU, and does not reflect connections that are reset at once. At this rate one second's
 * connections still fit into the listener, and cannot fill the accept queue that all pods share.
 * A race between CPUs only lets an extra SYN through. */
static __always_inline int within_syn_rate(struct client *client, __u64 now)
{
	const __u64 interval = SECOND / 250;
	const __u64 burst = 100;
	struct veth *v = bpf_map_lookup_elem(&veths, &client->ifindex);
	if (!v)
		return 0;
	__u64 clock = v->syn_clock > now ? v->syn_clock : now;
	if (clock - now >= burst * interval)
		return 0;
	v->syn_clock = clock + interval;
	return 1;
}

/* tcp_from_pod returns the verdict for a segment to port 53 of an intercepted address.
 * It has its own stack frame, which would otherwise add to that of a cache hit. */
static __noinline int tcp_from_pod(struct __sk_buff *skb, struct packet *p, struct daemon_state *daemon,
				   struct client *client, __u32 mark)
{
	struct tcphdr tcp = {};
	struct listener *l = get_listener(p->ipv6);
	if (!l || is_reinjected(mark) || p->irregular || skb->vlan_present)
		return NEXT;
	if (bpf_skb_load_bytes(skb, p->l4, &tcp, sizeof tcp))
		return NEXT;

	__u32 *assigned = bpf_map_lookup_elem(&snat_offsets, client);
	__u32 snat_offset = assigned ? *assigned : 0;
	struct tuple t = {.src = l->snat_range, .dst = l->address, .sport = p->sport, .dport = bpf_htons(l->port)};
	t.src.words[3] |= bpf_htonl(snat_offset);
	enum socket_state socket = find_socket(skb, p->ipv6, &t, &tcp);
	__u64 now = bpf_ktime_get_ns();
	if (socket == CONNECTED) {
		/* Reset the connection if the daemon hangs, or the kernel would acknowledge queries that
		 * are never read. SYN and RST still reach the socket, so that it ends when its port is
		 * reused (RFC 9293, section 3.5.1). */
		if (!daemon_alive(daemon, now) && !tcp.syn && !tcp.rst)
			t.dport = CLOSED_PORT;
		return to_listener(skb, p, &t, l);
	}

	/* Only the SYN of a new connection is steered from here on. */
	if (socket == NO_SOCKET || !tcp.syn || tcp.ack)
		return NEXT;
	if (!l->accepting || daemon->paused || !has_capacity(client))
		return NEXT;

	enum outcome outcome = admit(daemon, client, now);
	if (outcome == UNKNOWN && mark != MARK_REPLAY)
		return deliver(skb, p, daemon, client, now) == DELIVERED ? DROP : NEXT;
	if (outcome != LEASED && outcome != UNKNOWN) /* by replaying a SYN, the daemon admits it without a lease */
		return NEXT;

	struct mac macs[2] = {}; /* destination, source */
	struct return_path *back = bpf_map_lookup_elem(&return_paths, &snat_offset);
	if (!snat_offset || !back || !within_syn_rate(client, now))
		return NEXT;
	if (bpf_skb_load_bytes(skb, 0, macs, sizeof macs))
		return NEXT;
	back->client = *client;
	back->macs[0] = macs[1];
	back->macs[1] = macs[0];
	return to_listener(skb, p, &t, l);
}

/* dnsguard_listener runs on the ingress of dnsguard0's peer and returns segments to their pods.
 * Segments to SNAT_REFLECTOR go back to the listener with their addresses swapped, which lets the
 * daemon connect to its own listener along the pods' path. */
SEC("tc")
int dnsguard_listener(struct __sk_buff *skb)
{
	struct packet p = {};
	if (!parse(skb, ETH_HLEN, &p) || p.protocol != IPPROTO_TCP || p.irregular)
		return DROP;
	struct listener *l = get_listener(p.ipv6);
	if (!l || !same_address(&p.src, &l->address))
		return DROP;
	__u32 snat_offset = bpf_ntohl(p.dst.words[3]) % SNAT_COUNT;
	if (snat_offset == SNAT_REFLECTOR)
		return to_listener(skb, &p, &(struct tuple){p.dst, p.src, p.sport, p.dport}, l);

	struct return_path *back = bpf_map_lookup_elem(&return_paths, &snat_offset);
	if (!back || (p.sport != bpf_htons(l->port) && p.sport != CLOSED_PORT))
		return DROP;
	struct tuple t = {.src = back->client.server, .dst = back->client.address, .sport = DNS_PORT, .dport = p.dport};
	if (!translate(skb, &p, &t) || bpf_skb_store_bytes(skb, 0, back->macs, sizeof back->macs, 0)) {
		count(DROPPED_REWRITE_FAILED);
		return DROP;
	}
	return to_pod(skb, back->client.ifindex);
}

/* Access control: which clients are intercepted, and the replies to access probes. */
#pragma once

#include "ring.h"

/* The addresses whose port 53 is intercepted. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 64);
	__type(key, struct address);
	__type(value, __u8);
} servers SEC(".maps");

/* Clients that are never intercepted. */
struct prefix { __u32 bits; struct address address; };
struct {
	__uint(type, BPF_MAP_TYPE_LPM_TRIE);
	__uint(max_entries, 16384);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct prefix);
	__type(value, __u8);
} excluded SEC(".maps");

/* The daemon's verdicts. Not an LRU map: with many CPUs, those evict long before they are full. */
struct lease { __u64 expires, last_used, denied; };
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 16384);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct client);
	__type(value, struct lease);
} leases SEC(".maps");

/* Access probes in flight. Unanswered ones are left to LRU eviction. */
struct probe_key { struct client client; __u32 port; };
struct probe { __u64 expires, id; };
struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, 8192);
	__type(key, struct probe_key);
	__type(value, struct probe);
} probes SEC(".maps");

/* admit returns LEASED if the client may be served, UNKNOWN if the daemon has to decide, and
 * otherwise the reason to bypass it. */
static __always_inline enum outcome admit(struct control *c, struct client *client, __u64 now)
{
	if (!daemon_alive(c, now))
		return BYPASS_DAEMON_DOWN;
	if (c->bypass_all)
		return BYPASS_DISABLED;
	struct prefix source = {.bits = 128, .address = client->address};
	if (bpf_map_lookup_elem(&excluded, &source))
		return BYPASS_EXCLUDED;
	struct lease *l = bpf_map_lookup_elem(&leases, client);
	if (!l || l->expires <= now)
		return UNKNOWN;
	/* Write rarely: the CPUs that a busy client runs on share this cache line. */
	if (since(l->last_used, now) > SECOND / 100)
		l->last_used = now;
	return l->denied ? BYPASS_DENIED : LEASED;
}

/* is_probe_reply reports whether a response answers a probe. A response with the wrong ID
 * cancels the probe, which limits a spoofer to one guess. */
static __always_inline int is_probe_reply(struct client *client, __be16 port, __be16 id, __u64 now)
{
	struct probe_key key = {*client, bpf_ntohs(port)};
	struct probe *probe = bpf_map_lookup_elem(&probes, &key);
	if (!probe)
		return 0;
	int matches = probe->id == bpf_ntohs(id) && probe->expires > now;
	bpf_map_delete_elem(&probes, &key);
	return matches;
}

/* is_probe_error reports whether an ICMP message quotes a probe, as that of a REJECT rule does.
 * The pod must not see it: the probe's port and ID are all it needs to spoof the reply. */
static __always_inline int is_probe_error(struct __sk_buff *skb, struct packet *icmp)
{
	const __u32 icmp_header = 8;
	struct packet quoted = {};
	if (!icmp->l4 || !parse(skb, icmp->l4 + icmp_header, &quoted) || quoted.protocol != IPPROTO_UDP || quoted.dport != DNS_PORT)
		return 0;
	struct probe_key key = {{skb->ifindex, quoted.src, quoted.dst}, bpf_ntohs(quoted.sport)};
	struct probe *probe = bpf_map_lookup_elem(&probes, &key);
	return probe && probe->expires > bpf_ktime_get_ns();
}

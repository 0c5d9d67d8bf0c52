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

/* Access probes in flight, by their source. The destination is no part of the key because rules
 * rewrite it, and not always back. Unanswered probes are left to LRU eviction. */
struct probe_key { struct address address; __u32 port; };
struct probe { __u64 expires; struct client client; __u32 id; };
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
	if (c->bypass_all) /* first: the daemon's health does not matter then */
		return BYPASS_DISABLED;
	if (c->paused)
		return BYPASS_DAEMON_SLOW;
	if (!daemon_alive(c, now))
		return BYPASS_DAEMON_DOWN;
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

static __always_inline int same_client(struct client *a, struct client *b)
{
	return a->ifindex == b->ifindex && same_address(&a->address, &b->address) && same_address(&a->server, &b->server);
}

/* is_probe_reply reports whether a response answers a probe. Any other response to the same
 * port cancels the probe, which limits a spoofer to one guess. */
static __always_inline int is_probe_reply(struct client *client, __be16 port, __be16 id, __u64 now)
{
	struct probe_key key = {client->address, bpf_ntohs(port)};
	struct probe *probe = bpf_map_lookup_elem(&probes, &key);
	if (!probe)
		return 0;
	int matches = same_client(&probe->client, client) && probe->id == bpf_ntohs(id) && probe->expires > now;
	bpf_map_delete_elem(&probes, &key);
	return matches;
}

/* is_probe_error reports whether an ICMP message quotes a probe, as that of a REJECT rule does.
 * No pod may see it: the probe's port and ID are all it takes to spoof the reply. The quoted ID
 * is not compared, or a pod could test its guesses with forged errors. */
static __always_inline int is_probe_error(struct __sk_buff *skb, struct packet *icmp)
{
	const __u32 icmp_header = 8;
	struct packet quoted = {};
	if (!icmp->l4 || !parse(skb, icmp->l4 + icmp_header, &quoted) || quoted.protocol != IPPROTO_UDP)
		return 0;
	struct probe_key key = {quoted.src, bpf_ntohs(quoted.sport)};
	struct probe *probe = bpf_map_lookup_elem(&probes, &key);
	return probe && probe->expires > bpf_ktime_get_ns();
}

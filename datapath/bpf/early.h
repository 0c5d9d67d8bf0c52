/* Accounting of queries that both kube-dns and the daemon may answer. Nothing here affects how a
 * packet is handled.
 *
 * The daemon adds an entry when it reinjects a query early. Whichever side first removes or
 * completes the entry counts the query, so it is counted once, with the response that came first. */
#pragma once

#include "latency.h"

struct early_key { struct client client; __u16 port, id; };
struct early_query { __u64 received, answered; /* when the daemon did, or 0 */ };
/* An entry whose second response never arrives is evicted by the daemon. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 8192);
	__type(key, struct early_key);
	__type(value, struct early_query);
} early_queries SEC(".maps");

#define NOT_EARLY 0
#define SECOND_RESPONSE (-1)

/* claim_early returns the latency in ns if a response is the first to a query that was reinjected
 * early. Otherwise it returns NOT_EARLY or SECOND_RESPONSE. */
static __always_inline __s64 claim_early(struct client *client, __be16 port, __be16 id, __u64 now)
{
	struct early_key key = {*client, bpf_ntohs(port), bpf_ntohs(id)};
	struct early_query *entry = bpf_map_lookup_elem(&early_queries, &key);
	if (!entry)
		return NOT_EARLY;
	struct early_query q = *entry;
	if (bpf_map_delete_elem(&early_queries, &key))
		return NOT_EARLY;
	if (q.answered)
		return since(q.answered, now) < LOST_AFTER ? SECOND_RESPONSE : NOT_EARLY;
	return since(q.received, now);
}

/* Timing of bypassed queries. Nothing here affects how a packet is handled.
 *
 * Each veth has a fixed set of timers, so a pod can use up only its own. A query's source port and
 * ID select one. If that is running, the query is not timed: taking it over would discard mostly
 * slow queries. A retransmission finds its own timer running, so latency is measured from the
 * client's first attempt.
 *
 * A timer also matches a response with its query, which tells lost queries from those in flight.
 *
 * A timer holds the port and ID in its upper half and the start in its lower, or is 0. */
#pragma once

#include "stats.h"

#define TICK_SHIFT 10 /* about 1 us, so 32 bits wrap after 73 minutes */
/* After this long a query counts as lost. glibc retransmits after 5 s. */
#define LOST_AFTER (6 * SECOND)
#define TIMER_TICKS (LOST_AFTER >> TICK_SHIFT)

static __always_inline __u32 query_tag(__be16 port, __be16 id)
{
	return (__u32)port << 16 | id;
}

static __always_inline __u64 *get_timer(__u32 ifindex, __u32 tag)
{
	const __u32 golden_ratio = 0x9e3779b1; /* Fibonacci hashing */
	struct veth *v = bpf_map_lookup_elem(&veths, &ifindex);
	if (!v)
		return NULL;
	__u32 index = tag * golden_ratio >> (32 - TIMER_BITS);
	return &v->timers[BOUND(index, (1 << TIMER_BITS) - 1)];
}

/* is_free reports whether a timer is unused or has expired. Its age is slightly negative if another
 * CPU started it after tick was read. */
static __always_inline int is_free(__u64 timer, __u32 tick)
{
	__u32 age = tick - (__u32)timer;
	return !timer || (age > TIMER_TICKS && -age > TIMER_TICKS);
}

/* count_timed adds n to the client's outstanding queries of the epoch that contains tick. */
static __always_inline void count_timed(struct usage *u, __u32 tick, __s32 n)
{
	__u32 epoch = tick >> (EPOCH_SHIFT - TICK_SHIFT);
	__sync_fetch_and_add(&u->timed[BOUND(epoch, EPOCHS - 1)], n);
}

static __always_inline void start_timer(struct __sk_buff *skb, struct packet *p, struct usage *u, __u64 now)
{
	__be16 id = 0;
	int has_id = !bpf_skb_load_bytes(skb, udp_payload(p), &id, sizeof id);
	__u32 tag = query_tag(p->sport, id);
	__u32 tick = now >> TICK_SHIFT;
	__u64 *timer = has_id ? get_timer(skb->ifindex, tag) : NULL;
	if (timer && is_free(*timer, tick)) {
		*timer = (__u64)tag << 32 | tick;
		count_timed(u, tick, 1);
	} else if (timer && *timer >> 32 == tag) {
		/* A retransmission. Its response clears the first attempt's count, so this one records the loss. */
		count_timed(u, tick, 1);
	} else {
		__sync_fetch_and_add(&u->untimed_queries, 1);
	}
}

/* stop_timer returns the latency of the query that a response answers in ns, or 0 if the query
 * was not timed. */
static __always_inline __u64 stop_timer(__u32 ifindex, struct usage *u, __u32 tag, __u64 now)
{
	__u64 *timer = get_timer(ifindex, tag);
	__u64 started = timer ? *timer : 0;
	if (!started || started >> 32 != tag) {
		__sync_fetch_and_add(&u->untimed_responses, 1);
		return 0;
	}
	*timer = 0;
	count_timed(u, (__u32)started, -1);
	__u32 ticks = (__u32)(now >> TICK_SHIFT) - (__u32)started;
	return ((__u64)ticks + 1) << TICK_SHIFT;
}

static __always_inline void count_latency(struct usage *u, __u64 latency)
{
	__u64 bucket = 0;
	/* The sign bit instead of a comparison, which would double the verifier's paths each time. */
	UNROLL for (int i = 0; i < LATENCY_BOUNDS; i++)
		bucket += (latency_bounds[i] - latency) >> 63;
	count_client(u, BYPASS_LATENCY + bucket, 1);
	count_client(u, BYPASS_LATENCY_SUM, latency);
}

/* Delivery of packets to the daemon. */
#pragma once

#include "stats.h"

#define FRAME_MAX 512 /* fits a query with the longest name, a cookie and a client subnet */
#define RING_SIZE (1 << 20)

enum flag { RECORD_SYN = 1, RECORD_PROBE_REPLY = 2 };
EXPORT(enum, flag);

struct record { __u64 received; __u32 ifindex, length, flags; __u8 frame[FRAME_MAX]; };
EXPORT(struct, record);
struct {
	__uint(type, BPF_MAP_TYPE_RINGBUF);
	__uint(max_entries, RING_SIZE);
} packets SEC(".maps");

/* submit copies up to FRAME_MAX bytes of the frame into the ring. */
static __always_inline enum outcome submit(struct __sk_buff *skb, struct control *c, __u32 flags, __u64 now)
{
	if (!bpf_ringbuf_query(&packets, BPF_RB_AVAIL_DATA))
		c->oldest_record = now;
	struct record *r = bpf_ringbuf_reserve(&packets, sizeof *r, 0);
	if (!r)
		return BYPASS_RING_FULL;
	r->received = now;
	r->ifindex = skb->ifindex;
	r->length = skb->len < FRAME_MAX ? skb->len : FRAME_MAX;
	r->flags = flags;
	if (bpf_skb_load_bytes(skb, 0, r->frame, SIZE(r->length, FRAME_MAX - 1))) {
		bpf_ringbuf_discard(r, 0);
		return BYPASS_UNSUPPORTED;
	}
	bpf_ringbuf_submit(r, 0);
	return DELIVERED;
}

/* deliver passes a UDP query or a TCP SYN to the daemon. On DELIVERED the caller must drop the
 * packet; any other result is the reason to bypass it. */
static __always_inline enum outcome deliver(struct __sk_buff *skb, struct control *c, struct packet *p, __u64 now)
{
	if (skb->len > FRAME_MAX || p->irregular)
		return BYPASS_UNSUPPORTED;
	/* The ring reveals a slow or dead daemon well before the heartbeat expires. */
	__u64 unread = bpf_ringbuf_query(&packets, BPF_RB_AVAIL_DATA);
	if (unread && since(c->oldest_record, now) > c->max_wait)
		return BYPASS_DAEMON_SLOW;
	/* The rest is reserved for probe replies, so that a flood cannot end other pods' leases. */
	if (unread > RING_SIZE / 8 * 7)
		return BYPASS_RING_FULL;
	return submit(skb, c, p->protocol == IPPROTO_TCP ? RECORD_SYN : 0, now);
}

/* SPDX-License-Identifier: GPL-2.0-only OR MIT */
/* Frames that dnsguard itself sends into a pod's veth. */
#pragma once

#include "packet.h"

/* To inject a frame as if the pod had sent it, the daemon transmits it on the veth with one of
 * these marks plus MARK_PENDING. dnsguard_egress subtracts MARK_PENDING, and redirects the frame to
 * the ingress. Pods cannot do the same: the mark is cleared when a packet crosses network namespaces.
 *
 * The mark has to change so that no frame is injected twice. If another agent's program ends the
 * ingress chain before dnsguard_ingress, a frame keeps its mark and can be forwarded to any veth. A
 * bridge port in hairpin mode returns a copy to the same veth, where it would otherwise loop. */
enum mark {
	MARK_REINJECT = 0x44471b53, /* a client's packet, for the kube-proxy path */
	MARK_REPLAY,                /* a client's SYN that the daemon has admitted */
	MARK_COUNT_ONLY,            /* a client's query that was reinjected early: counted as bypassed, and dropped */
	MARK_UNCOUNTED,             /* an access probe, or a query that is reinjected early */
	MARK_COPY,                  /* a copy of a response, for packet captures: dropped; see to_pod */

	/* Adding this offset sets one bit of a mark and clears another, so an agent that sets a flag of
	 * its own in an injected frame's mark does not make the frame pending again. */
	MARK_PENDING = 0x10,
};
EXPORT(enum, mark);

static __always_inline int is_injected(__u32 mark)
{
	return mark >= MARK_REINJECT && mark <= MARK_COPY;
}

/* is_reinjected reports whether the daemon has left a client's packet to the kube-proxy path.
 * Do not keep the result in struct packet: the verifier does not track a nonzero one-byte field,
 * and would verify answer_query again for each mark. */
static __always_inline int is_reinjected(__u32 mark)
{
	return mark == MARK_REINJECT || mark == MARK_COUNT_ONLY;
}

static __always_inline int is_pending(__u32 mark)
{
	return is_injected(mark - MARK_PENDING);
}

/* to_pod returns the verdict that delivers a response to the pod behind a veth.
 *
 * tcpdump on the node sees a pod's query before dnsguard_ingress takes it, but bpf_redirect_peer
 * skips the node's packet sockets, so every query would look lost. A copy of the response therefore
 * enters the veth, where those sockets see it, and dnsguard_ingress drops it. If the copy fails,
 * only captures are affected. sendToPod in ../packet.go does the same for the daemon's responses. */
static __always_inline int to_pod(struct __sk_buff *skb, __u32 ifindex)
{
	/* A hit still has its query's timestamp. A TCP segment has its departure time on the monotonic
	 * clock, which captures show as 1970 before Linux 5.18, commit 27942a15209f ("net: Handle
	 * delivery_time in skb->tstamp during network tapping with af_packet"). 0 stands for now. */
	skb->tstamp = 0;

	__u32 mark = skb->mark;
	skb->mark = MARK_COPY;
	bpf_clone_redirect(skb, ifindex, BPF_F_INGRESS);
	skb->mark = mark;

	/* A query to a bridge's MAC is PACKET_OTHERHOST. The pod would discard the response, because
	 * bpf_redirect_peer keeps that type before Linux 6.15, commit c43272299488 ("bpf: Scrub packet on
	 * bpf_redirect_peer"). */
	bpf_skb_change_type(skb, PACKET_HOST);
	return bpf_redirect_peer(ifindex, 0);
}

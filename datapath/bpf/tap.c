// The tap: programs at the node's end of each pod's link. tap_ingress sees what
// the pod sends, and answers its DNS queries or hands them to the daemon. tap_egress
// sees what the pod gets, and notes which pods are served by the ordinary path.
//
// Whatever they do not know, they leave alone: the packet goes on as if there was no
// tap. They do nothing but that, once the daemon's heartbeat is old.
//
// The verifiers of Linux 5.10 and 6.1 shape some of the code. They want a constant in
// whatever is added to a pointer (hence the unrolled loops, and offsets by constant
// arguments), and forget the bounds of what was on the stack (hence BOUND and SIZE).
#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/in.h>
#include <linux/ip.h>
#include <linux/ipv6.h>
#include <linux/udp.h>
#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

char LICENSE[] SEC("license") = "Dual MIT/GPL";

/* Verdicts. NEXT says the same to tcx (TCX_NEXT) and to clsact (TC_ACT_UNSPEC). */
#define NEXT (-1)
#define DROP 2

#define SECOND 1000000000ull
#define UNROLL _Pragma("clang loop unroll(full)")

#define BOUND(x, mask) ({ __u64 _x = (x); asm volatile("" : "+r"(_x)); _x & (mask); })
#define SIZE(x, mask) (BOUND((__u64)(x) - 1, mask) + 1) /* of 1 to mask+1 */

/* Marks of packets that the daemon sends out to a pod's link. No mark survives the way
   into or out of a pod's namespace, so that no pod can send one. */
#define MARK_GIVEN_BACK 0x44471b53 /* a query: to be turned round, as if the pod had sent it */
#define MARK_LATE 0x44471b54       /* an answer to a query that also went the ordinary way */

/* tc_index of a query that was given back. Another dnsguard on the same link, during an
   upgrade, must not take it either: the two could pass it to and fro. */
#define INDEX_GIVEN_BACK 0x5335

/* Priority of a packet that a client on the node has sent to the DNS Service: a rule of package
   fallback sets it. Others that go to an endpoint, such as probes, ask that endpoint. */
#define PRIORITY_SERVICE 0x53350000

#define NAMEMAX 126  /* octets of a question's name that the map takes */
#define BODYMAX 500  /* octets of an answer's records */
#define RECORDS 16   /* records of an answer */
#define FRAMEMAX 512 /* octets of a query with its headers */
#define OPTLEN 11    /* an OPT record without options */

/* Times in nanoseconds. The daemon sets the first. */
const volatile __s64 heartbeat = SECOND;    /* a daemon that was silent for longer is gone */
static const __s64 unread = SECOND / 10;    /* the same where it leaves a query unread */
static const __s64 renewal = 10 * SECOND;   /* from this age on a proof is to be renewed */
static const __s64 retry = SECOND;          /* between two renewals */
static const __s64 renewal_timeout = 3 * SECOND; /* renewals without an answer for longer end a proof */
static const __s64 refusal = 600 * SECOND;  /* how long REFUSED counts */
static const __s64 race_length = 3 * SECOND; /* for both answers to come */

/* ---- maps ---- */

/* What the daemon tells, and one thing that it is told, in memory that both have. */
struct control {
	__u64 alive;     /* when the daemon last found that every query ends in time */
	__u64 read;      /* when it last read queries */
	__u64 down;      /* since when the upstream is known to be down; 0: it is not */
	__u64 sparing;   /* until then misses go the ordinary way, and a few are asked by us as well */
	__u64 pad[4];
	__u64 waiting;   /* ours, on a cache line of its own: since when queries wait to be read */
};
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 1);
	__uint(map_flags, BPF_F_MMAPABLE);
	__type(key, __u32);
	__type(value, struct control);
} controls SEC(".maps");

/* Addresses are IPv6 ones, or IPv4 ones mapped to ::ffff:0:0/96. */
struct address { __u32 a[4]; };

/* The addresses whose port 53 is served. */
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 32);
	__type(key, struct address);
	__type(value, __u8);
} servers SEC(".maps");

/* Clients that are never served, or never by the kernel. */
enum special { LEAVE_ALONE = 1, ASK_DAEMON };
struct prefix { __u32 bits; struct address address; };
struct {
	__uint(type, BPF_MAP_TYPE_LPM_TRIE);
	__uint(max_entries, 16384);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct prefix);
	__type(value, __u8); /* enum special */
} specials SEC(".maps");

/* A client is an address behind a link, and the server that it asks. */
struct client { __u32 link; struct address address, server; };

/* That a client may use DNS is proven by answers that reach it by the ordinary path.
   Not an LRU map: with many CPUs those lose entries long before they are full. */
struct proof {
	__u64 seen;    /* the last such answer */
	__u64 next;    /* no renewal before */
	__u64 failing; /* the first renewal since then that got no answer */
	__u64 refused; /* the last REFUSED */
};
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 16384);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct client);
	__type(value, struct proof);
} proofs SEC(".maps");

/* Clients without a proof, for people who ask why. A pod that makes up addresses washes
   out no proof here. */
struct stranger { __u64 last, queries; };
struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, 1024);
	__type(key, struct client);
	__type(value, struct stranger);
} strangers SEC(".maps");

/* Queries that the daemon has and that went the ordinary way, too: the first answer wins. */
struct exchange { struct client client; __be16 port, id; };
struct race { __u64 began; __u32 answered, again; };
struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, 4096);
	__type(key, struct exchange);
	__type(value, struct race);
} races SEC(".maps");

/* A question of class IN: the name in wire form and lower case, zeros behind it. */
struct question { __u8 name[NAMEMAX]; __be16 type; };

/* An answer, for queries without DO and CD. The memory of an entry that was replaced is
   used again at once, perhaps while a program reads it: version and check, written first
   and last, differ then. Or it was used again before, for another question. With its key an
   answer takes less than 1 KiB, or the kernel would spend two. */
struct answer {
	__u64 version;
	struct question question;
	__u64 stored, expires; /* CLOCK_MONOTONIC, ns */
	__u32 slot;            /* its place in hits */
	__be16 flags;          /* AA, AD and rcode */
	__be16 counts[3];      /* answer, authority, additional */
	__u16 records, length; /* octets of body without OPT */
	__u16 ttl[RECORDS];    /* offsets in body */
	__u16 first, step;     /* where the addresses of the set that rotates lie in body */
	__u16 size, rotating;  /* octets of an address, and how many there are */
	__u8 body[BODYMAX + OPTLEN + 17]; /* and what may be read behind: see rotate */
	__u64 check;
};
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 16384);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct question);
	__type(value, struct answer);
} answers SEC(".maps");

/* How often each answer was given: the daemon reads it where it lies. */
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 16384);
	__uint(map_flags, BPF_F_MMAPABLE);
	__type(key, __u32);
	__type(value, __u64);
} hits SEC(".maps");

/* Queries for the daemon. */
#define BOTH 1     /* the query went the ordinary way as well */
#define STRANGER 2 /* its client has no proof */
struct miss { __u32 link, length, flags, pad; __u8 frame[FRAMEMAX]; };
struct {
	__uint(type, BPF_MAP_TYPE_RINGBUF);
	__uint(max_entries, 1 << 20);
} misses SEC(".maps");

/* What became of queries. */
enum outcome {
	HIT_POSITIVE, HIT_NODATA, HIT_NXDOMAIN, TAKEN, SPOILT, FORGED,
	/* left to the ordinary path */
	LEFT_UNPROVEN, LEFT_EXCLUDED, LEFT_HEARTBEAT, LEFT_UNREAD, LEFT_FULL, LEFT_RENEWAL, LEFT_BUDGET, LEFT_FORM, LEFT_GIVEN_BACK,
	OUTCOMES,
};
struct {
	__uint(type, BPF_MAP_TYPE_PERCPU_ARRAY);
	__uint(max_entries, OUTCOMES);
	__type(key, enum outcome);
	__type(value, __u64);
} outcomes SEC(".maps");

static __always_inline void count(enum outcome what)
{
	__u64 *n = bpf_map_lookup_elem(&outcomes, &what);
	if (n)
		++*n;
}

static __always_inline int leave(enum outcome why)
{
	count(why);
	return NEXT;
}

/* ---- packets ---- */

struct dns { __be16 id, flags, qd, an, ns, ar; };

/* A datagram from or to port 53. */
struct datagram {
	__u32 l4; /* where its UDP header is; 0 where a header of IPv6 hides that */
	__be16 sport, dport;
	struct address src, dst;
	int odd;  /* a fragment, with IP options, or with a length that cannot be */
};

static __always_inline struct address mapped(__be32 ip4)
{
	return (struct address){{0, 0, bpf_htonl(0xffff), ip4}};
}

static __always_inline int ports(struct __sk_buff *skb, struct datagram *d)
{
	struct udphdr udp;
	if (bpf_skb_load_bytes(skb, d->l4, &udp, sizeof udp))
		return 0;
	d->sport = udp.source;
	d->dport = udp.dest;
	__u32 length = bpf_ntohs(udp.len);
	d->odd |= length < sizeof udp + sizeof(struct dns) || d->l4 + length > skb->len;
	return d->sport == bpf_htons(53) || d->dport == bpf_htons(53);
}

/* read reports whether the packet is such a datagram, or could be one. */
static __always_inline int read(struct __sk_buff *skb, struct datagram *d)
{
	const __u32 least = ETH_HLEN + sizeof(struct iphdr);
	void *data = (void *)(long)skb->data, *end = (void *)(long)skb->data_end;
	if (data + least > end) {
		if (bpf_skb_pull_data(skb, least))
			return 0;
		data = (void *)(long)skb->data;
		end = (void *)(long)skb->data_end;
		if (data + least > end)
			return 0;
	}
	struct ethhdr *eth = data;
	if (eth->h_proto == bpf_htons(ETH_P_IP)) {
		struct iphdr *ip = data + ETH_HLEN;
		/* Only a first fragment has ports. */
		if (ip->protocol != IPPROTO_UDP || ip->frag_off & bpf_htons(0x1fff))
			return 0;
		d->l4 = ETH_HLEN + 4 * (*(__u8 *)ip & 15);
		d->odd = *(__u8 *)ip != 0x45 || ip->frag_off & bpf_htons(0x2000);
		d->src = mapped(ip->saddr);
		d->dst = mapped(ip->daddr);
		return ports(skb, d);
	}
	if (eth->h_proto == bpf_htons(ETH_P_IPV6)) {
		struct ipv6hdr ip;
		if (bpf_skb_load_bytes(skb, ETH_HLEN, &ip, sizeof ip) || ip.nexthdr == IPPROTO_TCP || ip.nexthdr == IPPROTO_ICMPV6)
			return 0;
		__builtin_memcpy(&d->src, &ip.saddr, 16);
		__builtin_memcpy(&d->dst, &ip.daddr, 16);
		d->odd = ip.nexthdr != IPPROTO_UDP;
		if (d->odd)
			return 1;
		d->l4 = ETH_HLEN + sizeof ip;
		return ports(skb, d);
	}
	return 0;
}

/* since returns the time from one instant to another, which may also be the later one: CPUs
   read the clock one after the other. */
static __always_inline __s64 since(__u64 at, __u64 now)
{
	return now - at;
}

/* ---- proofs ---- */

/* forged reports whether a packet from a pod claims to be a server's answer: on its way to
   a pod it would prove that one. Nobody behind a link speaks for a server. What a header
   of IPv6 hides is taken for an answer, since a fragment may arrive whole. */
static __always_inline int forged(struct datagram *d)
{
	return (!d->l4 || d->sport == bpf_htons(53)) && bpf_map_lookup_elem(&servers, &d->src);
}

/* hides reports whether the kernel will take off a second VLAN tag behind one for VLAN 0,
   and only then see the packet that is in there. */
static __always_inline int hides(struct __sk_buff *skb)
{
	if (!skb->vlan_present || skb->vlan_tci & 0xfff)
		return 0;
	__be16 proto = 0;
	bpf_skb_load_bytes(skb, 12, &proto, 2);
	return proto == bpf_htons(ETH_P_8021Q) || proto == bpf_htons(ETH_P_8021AD);
}

/* judge says whether a client's query may be taken (0), may be asked by us while it goes the
   ordinary way (BOTH, with STRANGER if there is no proof), or is none of ours (-1). */
static __always_inline int judge(struct control *c, struct client *client, __u64 now)
{
	struct proof *p = bpf_map_lookup_elem(&proofs, client);
	if (p && p->refused && since(p->refused, now) < refusal)
		return -1;
	if (!p || !p->seen)
		return c->down ? BOTH | STRANGER : -1;
	if (since(p->seen, now) < renewal)
		return 0;
	/* While the upstream is down, nothing can be renewed: only what had ended before has ended. */
	if (p->failing && since(p->failing, c->down ? c->down : now) > renewal_timeout)
		return -1;
	if (c->down || since(p->next, now) < 0)
		return 0;
	if (!p->failing)
		p->failing = now;
	p->next = now + retry;
	return BOTH;
}

/* prove notes what an answer by the ordinary path says about its client. */
static __always_inline void prove(struct client *client, __u8 rcode, __u64 now)
{
	struct proof *p = bpf_map_lookup_elem(&proofs, client), new = {};
	if (rcode == 5) { /* REFUSED: CoreDNS's acl, Cilium's DNS proxy */
		new.refused = now;
	} else if (rcode == 0 || rcode == 3) { /* NOERROR, NXDOMAIN */
		if (p && p->refused && since(p->refused, now) < refusal)
			return;
		new.seen = now;
	} else {
		return;
	}
	if (p)
		*p = new;
	else
		bpf_map_update_elem(&proofs, client, &new, BPF_ANY);
}

/* ---- the first answer wins ---- */

static __always_inline void begin(struct exchange *x, __u64 now)
{
	struct race new = {.began = now}, *r = bpf_map_lookup_elem(&races, x);
	new.again = r && (!r->answered || since(r->began, now) <= race_length);
	bpf_map_update_elem(&races, x, &new, BPF_ANY);
}

/* ordinary leaves a query alone. If its client has used the port and the id before, nobody can
   tell whose answer comes: all do. */
static __always_inline int ordinary(struct exchange *x, enum outcome why)
{
	struct race *r = bpf_map_lookup_elem(&races, x);
	if (r)
		r->again = 1;
	return leave(why);
}

/* wins reports whether an answer is the first one. Where two come at the same instant both
   are: clients do not mind. */
static __always_inline int wins(struct exchange *x, __u64 now)
{
	struct race *r = bpf_map_lookup_elem(&races, x);
	if (!r || r->again || since(r->began, now) > race_length)
		return 1;
	if (r->answered)
		return 0;
	r->answered = 1;
	return 1;
}

/* ---- hits ---- */

#define ONES 0x0101010101010101ull

/* lower folds the eight octets of a word. */
static __always_inline __u64 lower(__u64 w)
{
	__u64 low = w & (0x7f * ONES);
	__u64 upper = (low + (0x80 - 'A') * ONES) & ~(low + (0x7f - 'Z') * ONES) & ~w & (0x80 * ONES);
	return w | upper >> 2;
}

static __always_inline __u16 fold(__u64 sum)
{
	sum = (sum & 0xffffffff) + (sum >> 32);
	sum = (sum & 0xffff) + (sum >> 16);
	sum = (sum & 0xffff) + (sum >> 16);
	return (sum & 0xffff) + (sum >> 16);
}

struct opt { __u8 root, type[2], size[2], rcode, version, flags[2], length[2]; };

/* limit returns how many octets a client with this OPT record takes; 0: let the daemon see to it. */
static __always_inline __u32 limit(struct opt *o)
{
	if (o->root || o->type[0] || o->type[1] != 41 || o->rcode || o->version || o->flags[0] || o->flags[1] || o->length[0] || o->length[1])
		return 0;
	__u32 size = o->size[0] << 8 | o->size[1];
	return size < 512 ? 512 : size;
}

/* pseudo sums what UDP's checksum covers before the UDP header. It is the same both ways. */
static __always_inline __u64 pseudo(struct __sk_buff *skb, const __u32 l4)
{
	void *data = (void *)(long)skb->data, *end = (void *)(long)skb->data_end;
	__u64 sum = bpf_htons(IPPROTO_UDP);
	const __u32 words = l4 == ETH_HLEN + sizeof(struct iphdr) ? 2 : 8;
	__u32 *a = data + l4 - 4 * words;
	if ((void *)(a + words) > end)
		return 0;
	UNROLL for (__u32 i = 0; i < words; i++)
		sum += a[i];
	return sum;
}

/* turn swaps sender and receiver, and sets the lengths and IPv4's checksum. */
static __always_inline int turn(struct __sk_buff *skb, const __u32 l4, __u32 length, __be16 check)
{
	void *data = (void *)(long)skb->data, *end = (void *)(long)skb->data_end;
	struct udphdr *udp = data + l4;
	if ((void *)(udp + 1) > end)
		return 0;
	__be16 port = udp->source;
	udp->source = udp->dest;
	udp->dest = port;
	udp->len = bpf_htons(length);
	udp->check = check;
	struct ethhdr *eth = data;
	__u8 mac[ETH_ALEN];
	__builtin_memcpy(mac, eth->h_dest, ETH_ALEN);
	__builtin_memcpy(eth->h_dest, eth->h_source, ETH_ALEN);
	__builtin_memcpy(eth->h_source, mac, ETH_ALEN);
	if (l4 == ETH_HLEN + sizeof(struct iphdr)) {
		struct iphdr *ip = data + ETH_HLEN;
		__be32 a = ip->saddr;
		ip->saddr = ip->daddr;
		ip->daddr = a;
		ip->tot_len = bpf_htons(length + sizeof *ip);
		ip->ttl = 64;
		ip->check = 0;
		__u32 *w = (void *)ip;
		ip->check = ~fold((__u64)w[0] + w[1] + w[2] + w[3] + w[4]);
	} else {
		struct ipv6hdr *ip = data + ETH_HLEN;
		struct in6_addr a = ip->saddr;
		ip->saddr = ip->daddr;
		ip->daddr = a;
		ip->payload_len = bpf_htons(length);
		ip->hop_limit = 64;
	}
	return 1;
}

/* age takes the seconds since the answer was stored from the TTLs. */
static __always_inline int age(struct __sk_buff *skb, struct answer *a, __u32 body, __u64 now)
{
	__u32 seconds = since(a->stored, now) > 0 ? (now - a->stored) / SECOND : 0;
	if (!seconds)
		return 1;
	UNROLL for (int i = 0; i < RECORDS; i++) {
		if (i >= a->records)
			continue;
		__be32 field;
		__u32 off = body + a->ttl[i];
		if (bpf_skb_load_bytes(skb, off, &field, 4))
			return 0;
		__u32 ttl = bpf_ntohl(field);
		field = bpf_htonl(ttl > seconds ? ttl - seconds : 0);
		if (bpf_skb_store_bytes(skb, off, &field, 4, 0))
			return 0;
	}
	return 1;
}

/* rotate gives the i-th record of the set the (i+k)-th address, modulo their number, where k
   comes from the query's id: resolver/cache/rotate.go says why. */
static __always_inline int rotate(struct __sk_buff *skb, struct answer *a, __u32 body, __be16 id)
{
	__u32 n = a->rotating, k = (__u64)(__u32)(bpf_ntohs(id) * 0x9e3779b1u) * n >> 32;
	if (!k)
		return 1;
	UNROLL for (__u32 i = 0; i < RECORDS; i++) {
		if (i >= n)
			continue;
		__u32 off = body + a->first + (i < k ? i + n - k : i - k) * a->step;
		void *address = a->body + BOUND(a->first + i * a->step, 511);
		if (a->size == 4 ? bpf_skb_store_bytes(skb, off, address, 4, 0) : bpf_skb_store_bytes(skb, off, address, 16, 0))
			return 0;
	}
	return 1;
}

/* hit makes a query its answer, if there is one: 1. 0: nothing has changed; -1: the packet is spoilt. */
static __always_inline int hit(struct __sk_buff *skb, const __u32 l4, __u64 now)
{
	void *data = (void *)(long)skb->data, *end = (void *)(long)skb->data_end;
	struct udphdr *udp = data + l4;
	struct dns *d = (void *)(udp + 1);
	const __u32 name = l4 + sizeof *udp + sizeof *d;
	if ((void *)(d + 1) > end)
		return 0;

	/* The query: one question, an OPT record or none, and of the flags at most RD and AD. */
	__u32 length = bpf_ntohs(udp->len), edns = d->ar == bpf_htons(1);
	__be16 flags = d->flags, id = d->id;
	if (l4 + length != skb->len || flags & ~bpf_htons(0x0120) || d->qd != bpf_htons(1) || d->an || d->ns || (d->ar && !edns))
		return 0;
	__u32 rest = 4 + (edns ? OPTLEN : 0); /* behind the name */
	if (length < sizeof *udp + sizeof *d + 1 + rest)
		return 0;
	__u32 n = length - sizeof *udp - sizeof *d - rest;
	if (n < 1 || n > NAMEMAX)
		return 0;
	union { __u64 words[(NAMEMAX + 2) / 8]; struct question question; } k = {};
	if (bpf_skb_load_bytes(skb, name, &k, SIZE(n, 127)))
		return 0;
	__u64 octets = (__u32)bpf_csum_diff(0, 0, (void *)&k, sizeof k, 0);
	UNROLL for (int i = 0; i < (NAMEMAX + 2) / 8; i++)
		k.words[i] = lower(k.words[i]);
	union { __u64 words[2]; struct { __be16 type, class; struct opt opt; }; } r = {};
	if (edns ? bpf_skb_load_bytes(skb, name + n, &r, 4 + OPTLEN) : bpf_skb_load_bytes(skb, name + n, &r, 4))
		return 0;
	if (r.class != bpf_htons(1))
		return 0;
	k.question.type = r.type;
	__u32 most = 512;
	if (edns && !(most = limit(&r.opt)))
		return 0;

	/* The checksum of a local client is left to the device: the field has the sum of the pseudo
	   header. So must the answer's, or a virtual machine behind the link gets a wrong one. Other
	   clients get none; IPv6 does not allow that. */
	__u64 sum = pseudo(skb, l4);
	int offloaded = udp->check == fold(sum + udp->len);
	if (!offloaded && l4 != ETH_HLEN + sizeof(struct iphdr))
		return 0;
	/* One in 65,536 complete checksums looks like that sum. The daemon's answer suits either client. */
	__u16 tail = fold((__u64)fold(r.words[0]) + fold(r.words[1]));
	__u32 *head = (void *)udp;
	octets += (__u64)head[0] + head[1] + head[2] + head[3] + head[4] + (n & 1 ? __builtin_bswap16(tail) : tail);
	if (offloaded && fold(octets + sum + udp->len) == 0xffff)
		return 0;

	struct answer *a = bpf_map_lookup_elem(&answers, &k);
	if (!a || a->expires <= now)
		return 0;
	__u64 version = *(volatile __u64 *)&a->check, differs = 0;
	const volatile __u64 *question = (void *)&a->question;
	UNROLL for (int i = 0; i < (NAMEMAX + 2) / 8; i++)
		differs |= question[i] ^ k.words[i];
	if (differs)
		return 0;
	__u32 records = a->length, add = records + (edns ? OPTLEN : 0), body = name + n + 4;
	if (records > BODYMAX || body + add - l4 - sizeof *udp > most)
		return 0;
	if (records && bpf_skb_change_tail(skb, skb->len + records, 0))
		return 0;
	if (add && bpf_skb_store_bytes(skb, body, a->body, SIZE(add, 511), 0))
		return -1;
	if (!age(skb, a, body, now) || !rotate(skb, a, body, id))
		return -1;

	struct dns h = {.flags = bpf_htons(0x8080) | (flags & bpf_htons(0x0100)) | a->flags, .qd = bpf_htons(1), .an = a->counts[0], .ns = a->counts[1], .ar = a->counts[2]};
	if (!(flags & bpf_htons(0x0020)))
		h.flags &= ~bpf_htons(0x0020); /* AD is for who asks for it */
	if (edns)
		h.ar = bpf_htons(bpf_ntohs(h.ar) + 1);
	enum outcome outcome = h.flags & bpf_htons(15) ? HIT_NXDOMAIN : h.an ? HIT_POSITIVE : HIT_NODATA;
	__u32 slot = a->slot;
	if (bpf_skb_store_bytes(skb, l4 + sizeof *udp + 2, &h.flags, sizeof h - 2, 0))
		return -1;
	length = body + add - l4;
	if (!turn(skb, l4, length, offloaded ? fold(sum + bpf_htons(length)) : 0))
		return -1;
	if (*(volatile __u64 *)&a->version != version)
		return -1;
	count(outcome);
	__u64 *times = bpf_map_lookup_elem(&hits, &slot);
	if (times)
		__sync_fetch_and_add(times, 1);
	return 1;
}

/* ---- misses ---- */

/* miss hands a query to the daemon. how says whether it goes the ordinary way, too. */
static __always_inline int miss(struct __sk_buff *skb, struct control *c, struct exchange *x, int how, __u64 now)
{
	__u32 length = skb->len;
	enum outcome why = LEFT_RENEWAL;
	if (length < 1 || length > FRAMEMAX)
		return ordinary(x, LEFT_FORM);
	if (!how && c->sparing > now) {
		why = LEFT_BUDGET;
		if (bpf_get_prandom_u32() & 15) /* with the others the upstream gets less than a tenth more */
			return ordinary(x, why);
		how = BOTH;
	}
	if (!bpf_ringbuf_query(&misses, BPF_RB_AVAIL_DATA))
		c->waiting = now;
	else if (since(c->waiting, now) > unread && since(c->read, now) > unread)
		return ordinary(x, LEFT_UNREAD);
	struct miss *m = bpf_ringbuf_reserve(&misses, sizeof *m, 0);
	if (!m)
		return ordinary(x, LEFT_FULL);
	m->link = skb->ifindex;
	m->length = length;
	m->flags = how;
	if (bpf_skb_load_bytes(skb, 0, m->frame, SIZE(length, FRAMEMAX - 1))) {
		bpf_ringbuf_discard(m, 0);
		return ordinary(x, LEFT_FORM);
	}
	if (how)
		begin(x, now);
	bpf_ringbuf_submit(m, 0);
	if (how)
		return leave(how & STRANGER ? LEFT_UNPROVEN : why);
	count(TAKEN);
	return DROP;
}

/* learn has the daemon ask what a client asks that is not ours. */
static __always_inline void learn(struct __sk_buff *skb, struct control *c, __u64 now)
{
	__u32 length = skb->len;
	if (length < 1 || length > FRAMEMAX)
		return;
	if (!bpf_ringbuf_query(&misses, BPF_RB_AVAIL_DATA))
		c->waiting = now;
	struct miss *m = bpf_ringbuf_reserve(&misses, sizeof *m, 0);
	if (!m)
		return;
	m->link = 0;
	m->length = length;
	m->flags = BOTH;
	if (bpf_skb_load_bytes(skb, 0, m->frame, SIZE(length, FRAMEMAX - 1)))
		bpf_ringbuf_discard(m, 0);
	else
		bpf_ringbuf_submit(m, 0);
}

/* ---- the programs ---- */

static __always_inline void identify(struct __sk_buff *skb, struct exchange *x, struct datagram *d, int to_pod)
{
	x->client.link = skb->ifindex;
	x->client.address = to_pod ? d->dst : d->src;
	x->client.server = to_pod ? d->src : d->dst;
	x->port = to_pod ? d->dport : d->sport;
	bpf_skb_load_bytes(skb, d->l4 + sizeof(struct udphdr), &x->id, 2);
}

SEC("tc")
int tap_ingress(struct __sk_buff *skb)
{
	struct datagram d = {};
	struct exchange x = {};
	if (skb->mark == MARK_GIVEN_BACK) {
		skb->mark = 0;
		skb->tc_index = INDEX_GIVEN_BACK;
		if (read(skb, &d) && d.l4) {
			identify(skb, &x, &d, 0);
			begin(&x, bpf_ktime_get_ns());
		}
		return leave(LEFT_GIVEN_BACK);
	}
	if (hides(skb))
		return DROP;
	if (!read(skb, &d))
		return NEXT;
	if (forged(&d)) {
		count(FORGED);
		return DROP;
	}
	if (d.dport != bpf_htons(53) || !bpf_map_lookup_elem(&servers, &d.dst) || skb->tc_index == INDEX_GIVEN_BACK)
		return NEXT;
	identify(skb, &x, &d, 0);
	/* gso_segs: several queries in one packet (UDP_SEGMENT). */
	if (d.odd || !d.sport || skb->gso_segs > 1 || skb->vlan_present)
		return ordinary(&x, LEFT_FORM);

	__u32 zero = 0;
	__u64 now = bpf_ktime_get_ns();
	struct control *c = bpf_map_lookup_elem(&controls, &zero);
	if (!c || since(c->alive, now) > heartbeat)
		return ordinary(&x, LEFT_HEARTBEAT);
	struct prefix who = {.bits = 128, .address = d.src};
	__u8 *special = bpf_map_lookup_elem(&specials, &who);
	if (special && *special == LEAVE_ALONE)
		return ordinary(&x, LEFT_EXCLUDED);
	int how = judge(c, &x.client, now);
	if (how < 0 || how & STRANGER) {
		struct stranger *s = bpf_map_lookup_elem(&strangers, &x.client), first = {now, 1};
		if (s) {
			s->last = now;
			s->queries++;
		} else {
			bpf_map_update_elem(&strangers, &x.client, &first, BPF_ANY);
		}
		if (how < 0)
			return ordinary(&x, LEFT_UNPROVEN);
	}
	if (!how && !special) {
		const __u32 ip4 = ETH_HLEN + sizeof(struct iphdr), ip6 = ETH_HLEN + sizeof(struct ipv6hdr);
		int r = d.l4 == ip4 ? hit(skb, ip4, now) : hit(skb, ip6, now);
		if (r > 0) { /* to the pod at once: not past tap_egress, which would take it for a proof */
			/* Pods behind a bridge send to its MAC address, not to that of their link. Before Linux 6.15
			   the answer would still count as somebody else's. */
			bpf_skb_change_type(skb, 0); /* PACKET_HOST */
			return bpf_redirect_peer(skb->ifindex, 0);
		}
		if (r < 0) {
			count(SPOILT);
			return DROP;
		}
	}
	return miss(skb, c, &x, how, now);
}

/* on_node serves a query of a client on the node itself. It comes by when kube-proxy has translated
   it and all rules have let it pass, on its way to an endpoint. The answer comes in by the same
   link, as the endpoint's would. Only hits are answered, and nothing is taken: a client that is
   connected for days depends on nobody. One miss in ten is learnt. */
static __always_inline int on_node(struct __sk_buff *skb, struct datagram *d)
{
	skb->priority = 0; /* as it was; and behind a bridge it comes by twice */
	__u32 zero = 0;
	__u64 now = bpf_ktime_get_ns();
	struct control *c = bpf_map_lookup_elem(&controls, &zero);
	if (!c || since(c->alive, now) > heartbeat || d->odd || skb->gso_segs > 1 || skb->vlan_present)
		return NEXT;
	struct prefix who = {.bits = 128, .address = d->src};
	if (bpf_map_lookup_elem(&specials, &who))
		return NEXT;
	const __u32 ip4 = ETH_HLEN + sizeof(struct iphdr), ip6 = ETH_HLEN + sizeof(struct ipv6hdr);
	int r = d->l4 == ip4 ? hit(skb, ip4, now) : hit(skb, ip6, now);
	if (r > 0)
		return bpf_redirect(skb->ifindex, BPF_F_INGRESS);
	if (r < 0) {
		count(SPOILT);
		return DROP;
	}
	if (c->sparing < now && !(bpf_get_prandom_u32() % 10))
		learn(skb, c, now);
	return NEXT;
}

static __always_inline int from_node(struct __sk_buff *skb, struct datagram *d)
{
	return skb->priority == PRIORITY_SERVICE && !skb->ingress_ifindex && d->dport == bpf_htons(53);
}

/* tap_node is for links that lead to endpoints and are no pod's: a bridge, a tunnel, the node's own way
   out. What comes by there proves nothing. */
SEC("tc")
int tap_node(struct __sk_buff *skb)
{
	struct datagram d = {};
	return read(skb, &d) && from_node(skb, &d) ? on_node(skb, &d) : NEXT;
}

/* The daemon's answers do not come by here (PACKET_QDISC_BYPASS), but for late ones. */
SEC("tc")
int tap_egress(struct __sk_buff *skb)
{
	if (skb->mark == MARK_GIVEN_BACK)
		return bpf_redirect(skb->ifindex, BPF_F_INGRESS);
	struct datagram d = {};
	struct exchange x = {};
	if (!read(skb, &d))
		return NEXT;
	if (from_node(skb, &d))
		return on_node(skb, &d);
	if (d.odd || d.sport != bpf_htons(53) || skb->vlan_present || !bpf_map_lookup_elem(&servers, &d.src))
		return NEXT;
	__u64 now = bpf_ktime_get_ns();
	identify(skb, &x, &d, 1);
	if (skb->mark != MARK_LATE) {
		__u8 flags[2] = {};
		bpf_skb_load_bytes(skb, d.l4 + sizeof(struct udphdr) + 2, flags, 2);
		if (!(flags[0] & 0x80))
			return NEXT;
		prove(&x.client, flags[1] & 15, now);
	}
	/* gso_segs: several answers, put together by the link they came by (GRO). */
	return skb->gso_segs > 1 || wins(&x, now) ? NEXT : DROP;
}

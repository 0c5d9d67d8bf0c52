// Package ctnetlink implements [ctguard.Table], [ctguard.Events] and [ctguard.Host] on
// the kernel's conntrack table. It knows nothing about Services.
//
// Statistics come from ti-mo/conntrack. Dumps, deletes and events are built on
// ti-mo/netfilter, because the guard needs what the higher-level library does not
// offer: a dump that the kernel filters by tuple, streaming instead of a slice of all
// entries, batched deletes, and a socket filter for events. With 200,000 entries a
// filtered dump takes 70 ms and a full dump 450 ms.
//
// # Invariants
//
//   - Each operation has its own socket, so it never reads another's reply.
//   - Memory use does not grow with the size of the table.
//   - Entries are filtered again in user space, so a kernel that ignores the filter
//     (before Linux 5.8) gives the same results.
//
// Sources: net/netfilter/nf_conntrack_netlink.c and
// include/uapi/linux/netfilter/nfnetlink_conntrack.h in Linux.
package ctnetlink

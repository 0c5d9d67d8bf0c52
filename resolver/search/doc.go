// Package search models how stub resolvers use their search lists.
//
// With kubelet's list for the namespace ns, the node domain example.net and ndots 5, a lookup of
// api.example.com takes up to five steps:
//
//	api.example.com.ns.svc.cluster.local
//	api.example.com.svc.cluster.local
//	api.example.com.cluster.local
//	api.example.com.example.net
//	api.example.com
//
// [Policy.ListOf] derives a pod's list, and [List.Expansions] gives the steps for a client that
// does not search. [ClusterName] models how CoreDNS's kubernetes plugin responds to the steps
// inside the cluster: which of them share an NXDOMAIN cut, and which follow from the Services
// alone.
//
// The package does no I/O. Names of type []byte are lowercased and in wire form.
//
// Invariants:
//   - A ClusterName yields no cut or response that differs among CoreDNS's versions. The caller
//     excludes the names that other plugins may answer.
//   - A list matches what kubelet writes, including its limits. A pod has no list if C libraries
//     would disagree about its resolv.conf.
//
// Sources: resolv.conf(5); musl's src/network/lookup_name.c; Kubernetes 1.37,
// pkg/kubelet/network/dns; the Kubernetes DNS specification 1.1.0; RFC 8020.
package search

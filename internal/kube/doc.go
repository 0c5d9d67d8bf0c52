// Package kube watches the Kubernetes objects that dnsguard depends on. It is the only package of
// the daemon that imports client-go.
//
//	API ─► reflectors ─► watches ─┬─► State ─► OnChange
//	                              └─► OnServiceChange, OnServicesLost, Watcher.Service
//
// Start with watcher.go. A watch (watch.go) is the local copy of one selection of objects. It is
// synced once it has been listed, and current while changes reach it as they happen.
//
// There is one watch for the DNS Service, one for its EndpointSlices, one for this node's
// Pods, and one for the Namespaces. After a change, [Watcher]
// builds an immutable [State] from them. A further watch indexes all Services. It is not part of
// State, so the cost of an update does not depend on their number.
//
// # Invariants
//
//   - A part of a State is nil until its watches have synced. It keeps its last value while the
//     API server is unavailable; [Stats] reports its age.
//   - A watch resumes or relists within 60 s of the API server's return. Nodes spread their relists
//     of all Services and Namespaces over that time; no other request is delayed beyond its
//     backoff.
//   - Objects that tenants control are decoded one at a time, also in lists, and reduced to a
//     summary of bounded size.
//   - Services and endpoints are interpreted as kube-proxy does (pkg/proxy/serviceport.go and
//     endpointslicecache.go).
//
// The package uses a REST client with a scheme of four kinds. The typed clientset registers every
// API group, which doubles the binary and adds 9 MiB of resident memory (client-go v0.37.2).
package kube

// Package freshness keeps cached names under a Service at most 2 s behind CoreDNS.
//
//	Service watch ─► Tracker.Changed ─► Tracker.Run ─► invalidation, in the daemon and the kernel
//	cache.Put ─────► Tracker.Limit
//
// A name is cached for its full TTL only if the watch would report a change to it. That holds for
// the name of a ClusterIP Service, the records of an ExternalName Service, and names under a Service
// that does not exist, such as most search-list steps. All others under a Service are cached for 2 s.
// docs/design/0004-freshness.md has the rationale.
//
// Names follow the Kubernetes DNS specification: [prefix.]service.namespace.svc.<cluster domain>.
// They are passed in lowercased wire format.
package freshness

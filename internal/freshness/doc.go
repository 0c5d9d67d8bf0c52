// Package freshness keeps cached names under a Service at most 2 s behind CoreDNS, with as few
// upstream queries as possible. If the watch stalls without an error, that can be 30 s.
//
//	Service watch ─► Tracker.Changed ─► Tracker.Run ─► invalidation, in the daemon and the kernel
//	cache.Put ─────► Tracker.Lifetime
//	a miss ────────► Tracker.Cut
//	a failure ─────► Tracker.StaleResponse
//
// The watch is evidence. A response that it confirms stays true until it reports a change, and is
// kept for 30 s even if its TTL is 5 s. One that it contradicts or cannot judge is refreshed after 2 s.
// When the watch is lost, the caller must expire the names for which [Tracker.Contains] is true.
// evidence.go has these rules, and docs/design/0004-freshness.md the rationale.
//
// The watch also suggests NXDOMAIN cuts, and supplies stale answers (derive.go), except for the names
// that the [Rules] except. Since it may be stalled, its answers only replace a failure or a late response.
//
// Names follow the Kubernetes DNS specification: [prefix.]service.namespace.svc.<zone>. They are
// passed in lowercased wire format.
package freshness

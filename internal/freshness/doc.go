// Package freshness keeps cached names under a Service at most 2 s behind CoreDNS, with as few
// upstream queries as possible. If the watch stalls without an error, that can be 30 s.
//
//	Service watch ─► Tracker.Changed ─► Tracker.Run ─► invalidation, in the daemon and the kernel
//	cache.Put ─────► Tracker.Lifetime, and the limits on stale answers in stale.go
//	a miss ────────► Tracker.Cut
//	a failure ─────► Tracker.StaleResponse
//
// Each response is compared with the watch. One that matches stays valid until the watch reports a
// change, and is kept for 30 s even if its TTL is 5 s. One that differs, or depends on objects that
// are not watched, is refreshed after 2 s. A headless Service's names are refreshed after 100 ms if
// CoreDNS does not cache them. evidence.go has these rules, and docs/design/freshness.md the
// rationale. When the watch is lost, the caller must expire the names for which [Tracker.Contains]
// is true.
//
// The watch also suggests NXDOMAIN cuts, and supplies stale answers (derive.go), but not for the
// names that the [Rules] list as always forwarded. Since it may be stalled, its answers only
// replace a failure or a late response.
//
// Names follow the Kubernetes DNS specification: [prefix.]service.namespace.svc.<zone>. They are
// passed in lowercased wire format.
package freshness

// Package finding defines everything that dnsguard reports to an operator: why it is not ready,
// what it warns about, and what its diagnosis of the node has found.
//
//	components ── Kind, text ──► Conditions ──► /readyz, the log
//	                                 │
//	                                 ▼
//	probes, traffic, conntrack ──► status.Diagnose ──► dnsguard status, /statusz
//
// # Invariants
//
//   - Codes are a public interface. Each has a section in docs/runbook.md, which a test checks.
//     Texts are for people, and may change.
//   - There is one code for each remedy. The text says what was observed.
//   - The severity says what clients experience, not how broken dnsguard is. Since dnsguard fails
//     open, its own problems are notices.
//   - A healthy start or stop logs no warning. Its steps are logged at level info, and as warnings
//     only if the daemon is still not ready after [StuckAfter].
package finding

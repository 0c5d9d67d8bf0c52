// Package settings derives the settings of every component from three inputs.
//
//	configuration file ──► config.Config ─┐
//	API server ──────────► kube.State ────┼─► Build ──► Settings
//	files, interfaces ───► ReadHost ──────┘
//
// Decisions belong here rather than in the agent, so that they can be tested in tables: which
// servers a zone goes to, which clients are excluded, when interception is off (bypass.go), and what
// a change expires (changes.go).
//
// # Invariants
//
//   - [Build] does no I/O; all of that is in [ReadHost].
//   - Settings are never modified. A change to any input builds new ones.
package settings

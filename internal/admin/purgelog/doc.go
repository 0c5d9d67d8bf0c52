// Package purgelog is the audit log of the conntrack guard. It also remembers the latest new
// flows to removed endpoints, from which the status finds outdated Service rules.
//
// # Invariants
//
//   - Deletions are logged at most every 2 s, in one line per Service, endpoint and reason. Single
//     flows are logged only at debug level, and with a rate limit.
//   - Sweeps are logged at debug level. The guard's schedule limits their rate.
//   - An error is logged once per operation and cause.
package purgelog

// Package purgelog is the audit log of the conntrack guard. It also remembers the latest deletions,
// from which the status finds pinned clients and outdated Service rules.
//
// # Invariants
//
//   - A rollout logs one line per endpoint and reason, however many flows it affects. Single flows
//     are logged only at debug level.
//   - An error is logged once per operation and cause.
package purgelog

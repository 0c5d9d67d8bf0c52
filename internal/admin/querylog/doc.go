// Package querylog delivers single lookups to operators.
//
//	                              ┌─► Follow         dnsguard log
//	resolver, datapath ──► Add ───┼─► WriteRecords   the key log.queries
//	                              └─► Failures       dnsguard status
//
// # Invariants
//
//   - A query never waits for a reader. A slow reader loses lookups, and is told how many.
//   - Without a subscriber, a successful lookup takes no lock and allocates nothing.
//   - A flood from one client leaves a share of the records to the others.
package querylog

// Package admin serves the daemon's HTTP endpoints, and has a client for the control socket. It
// only listens, limits, routes and encodes. Its subpackages produce the content:
//
//	inspect    gathers observations from the running components
//	status     diagnoses the node from them, and renders the result
//	traffic    counts queries by workload
//	querylog   delivers single lookups
//	purgelog   is the guard's audit log
//	debuglog   logs decisions with their evidence
//	metrics    exports all of it to Prometheus
//
// What a peer may request depends on where it is:
//
//	any peer         /healthz /readyz /metrics
//	loopback         /statusz /debug/pprof/
//	control socket   all of these, and the endpoints behind the CLI's commands
//
// # Invariants
//
//   - Query names are never served on the network: every pod can reach the HTTP port.
//   - No peer can lock another out of the HTTP port. Remote peers share 20 requests a second.
package admin

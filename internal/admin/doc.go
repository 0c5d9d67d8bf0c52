// Package admin is the daemon's interface for operators: probes, metrics, the status page
// and the control socket, and a client for that socket.
//
// The agent publishes an immutable [State] whenever something changes. Handlers read the
// latest one, and the Stats of the components that it points to.
//
//	any peer         /healthz /readyz /metrics
//	loopback         /statusz /debug/pprof/
//	control socket   all of these, and the endpoints behind the CLI's commands
//
// # Invariants
//
//   - Reading metrics, the status or the query log changes neither readiness nor how
//     queries are answered.
//   - Query names are never served on the network: every pod can reach the HTTP port.
//   - No peer can lock another out of the HTTP port. Remote peers share 20 requests a second.
package admin

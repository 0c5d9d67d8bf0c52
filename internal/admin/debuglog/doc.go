// Package debuglog logs the daemon's decisions with their evidence: each change of a pod's verdict,
// of an upstream's health and of a pause. It also logs the errors that interception tolerates. The
// agent creates a [Log] only at log.level debug.
//
//	health, access, intercept ─► records.go ─► rate limit ─► queue ─► Log.Run ─► slog.Handler
//
// # Invariants
//
//   - Only Run waits for the handler. The other methods are called on the paths of queries and of
//     the heartbeat, so they drop a record if the queue is full.
//   - Each veth has its own rate limit, whatever source addresses its pod uses. So do health and
//     pauses, since a flood of queries can make them flap.
//   - Dropped records are counted, and the counts are logged.
package debuglog

// Package agent wires the daemon together. It creates the components and keeps them in step with
// the configuration, the cluster and the host. It is not on the query path.
//
//	reload, cluster update, host change
//	    └─► settings.Build ──► apply ──► resolver, forwarder
//	any event
//	    └─► reconcile ──► interceptor or sockets, admin server, readiness
//
// Start with agent.go, which has startup, the event loop and shutdown. What the settings should be is
// decided in package settings, and what operators see in package admin.
//
// # Invariants
//
//   - Only the event loop modifies the agent, and it never waits for the network. HTTP handlers
//     read a snapshot.
//   - New settings are applied completely or not at all.
//   - Nothing is intercepted before an upstream has responded.
package agent

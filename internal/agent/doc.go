// Package agent is the running dnsguard: it makes all parts from the configuration, has
// them follow the cluster, and tells what they do. It alone logs and has metrics.
//
//	configuration file ──► config.Config ─┐
//	                                      ├─► build ──► settings ──► resolver, upstream,
//	API server ──► kube.State ────────────┘                          tap, fallback
//
//	agent.go      Run: the order of the start, the loop, the order of the end
//	settings.go   what a configuration and a state of the cluster decide; pure
//	machine.go    what this machine tells: environment, resolv.conf, interfaces
//	reload.go     how other settings come into use, and what waits for a restart
//	forget.go     which cached names new settings make doubtful
//	forwarder.go  the upstreams: who is asked, and whether one has answered
//	intercept.go  the tap and the fallback's table
//	cluster.go    the watches, and what is wrong with them
//	guard.go      the guard, its log, and the node's flows
//	endpoints.go  DNS pods that fail queries or leave the Service
//
// A new configuration and a new state of the cluster take the same way. build makes settings of
// both; useSettings gives them to resolver and upstreams; update, which ends each turn of the
// loop, has tap and fallback follow.
//
// # Where things go
//
//	a rule for answers or their TTLs   resolverSettings in settings.go hands it to the resolver
//	a metric                           metrics.go, from the Stats of the part that counts
//	a reason to answer no pod          notIntercepted in settings.go
//	a reason to leave a client alone   tapSettings.Exclude, in build
//	a reason not to be ready           conditions.NotReady, where it is found out
//
// # Invariants
//
//   - One goroutine, the loop of [Run], changes what this package knows. What takes long
//     is done by others, whose results come back to it. Pages read a copy (state).
//   - A configuration that is wrong, or that cannot be had, changes nothing.
//   - No query is taken before an upstream has answered.
package agent

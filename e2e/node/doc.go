// Package node tests the dnsguard binary on a simulated node, as applications use it. The tests
// need the build tag system or long; ../README.md explains the choice and has an example.
//
// # Tests
//
// A file's name starts with the property that it tests. docs/concepts/how-it-works.md gives the
// bounds.
//
//	neverworse  the design goal: never worse than without dnsguard
//	failopen    fails open
//	policies    respects NetworkPolicies
//	answers     answers every query
//	freshness   fresh
//	outage      survives a CoreDNS outage
//	purge       purges stale conntrack entries
//	isolation   isolates tenants
//	reports     reports what clients saw
//	migration   no answer changes or is lost when dnsguard replaces or joins another cache
//	direct      all of these, while external names are forwarded past CoreDNS
//
// The files named operations cover configuration, startup and removal, and those named platforms
// other network plugins, proxies and DNS servers. smoke is the system test of "make test", and
// fixture_test.go checks the fixture without dnsguard. A test file has only helpers that no other
// file uses.
//
// # Fixture
//
// A node is a testbed with kube-proxy's rules, an API server, two DNS pods and a client pod.
// newCoreDNSNode runs real CoreDNS, and newNode fakes that can inject more faults. A node is a
// control until startCache or start runs a daemon on it. Everything is removed when the test ends,
// and a failed test prints the daemon's log. "go doc -u" lists the helpers.
//
//	fixture.go               nodes, pods, subtests for controls and IP families, await
//	fixture_gate.go          the gate's tolerances
//	fixture_long.go          the long tests' bounds
//	fixture_build.go         the programs, built on first use
//	fixture_cluster.go       the API objects
//	fixture_daemon.go        settings, the process, its log and metrics, and waiting for its state
//	fixture_reports.go       the output of status and top
//	fixture_libc.go          lookups through glibc, musl, c-ares, Go, BusyBox and Istio
//	fixture_queries.go       single queries, and clients that keep their socket
//	fixture_load.go          streams of queries
//	fixture_flood.go         floods from one pod, for the long tests
//	fixture_interception.go  whether dnsguard or kube-dns answered
//	fixture_upstreams.go     Corefiles, zones and outages
//	fixture_direct.go        forwarding past CoreDNS
//	fixture_hostile.go       an upstream that sends invalid or huge responses
//	fixture_network.go       policies, routes, nftables and conntrack
//	fixture_dataplane.go     nodes with a model of Cilium or Calico's eBPF dataplane
//	fixture_resources.go     limits on CPU, memory and capabilities, and leak checks
package node

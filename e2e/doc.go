// Package e2e contains the tests that run the dnsguard binary, and their
// infrastructure. None of it is linked into dnsguard. All of it needs root, and runs
// in network namespaces that it creates.
//
//	testbed     a simulated node: pods, kube-proxy's rules, DNS servers, a fake API server
//	node        system tests on a testbed, with real CoreDNS, glibc, musl and Istio
//	robustness  a differential test: two testbeds, one without dnsguard, under faults
//	demo        the program behind "make demo", also on a testbed
//	kubelab     a real cluster: etcd, the control plane, containerd, kubelet, kube-proxy
//	cluster     tests of the released image and manifests on a kubelab
//	tools       a separate module that pins Kubernetes, CoreDNS and kube-router
//	sidecar     a separate module with Istio's DNS proxy and capture rules
//	build       builds tools and sidecar ahead of time; the tests do so on demand
//
// FAILURES.md lists the failure modes with their tests, and LOSSES.md the queries lost in them.
//
// # Where a test belongs
//
// Logic belongs in the unit tests of its package. Behavior that an application can
// observe belongs in e2e/node, where a node starts in about a second:
//
//	go test ./e2e/node -run TestIstio -v
//
// A fault that must not cost any client a lookup belongs in e2e/robustness, which crosses
// it with every kind of client and name.
//
// Use e2e/cluster only for what needs kubelet, RBAC, a rollout or a real policy
// engine. Its tests share one cluster and run serially.
//
// # Writing a system test
//
// TestFixture in e2e/node shows the fixture. Test a guarantee as an application
// meets it: through getaddrinfo with the pod's search list, against real CoreDNS,
// for both IP families, and next to a control node without dnsguard. Assert counts,
// not speed. Call t.Parallel unless the test generates heavy load.
//
// # Environment
//
//	DNSGUARD_REQUIRE_KERNEL=1   fail instead of skipping if a prerequisite is missing
//	DNSGUARD_TEST_BINARY=PATH   run node and robustness against this binary, such as an older release
package e2e

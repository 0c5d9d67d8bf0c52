// Package testbed simulates a Kubernetes node with network namespaces. The kernel
// tests, the system tests, the demo and the benchmarks all run on it.
//
//	 gateway         drops everything that is not to or from a remote pod
//	    | 172.30.0.1
//	    | 172.30.0.2
//	  node           Proxy: DNAT from 10.96.0.10:53 to a random endpoint
//	    |            Daemon: the dnsguard process under test
//	    | 10.244.0.1 on every veth
//	----+--------------+--------------+------
//	    | 10.244.0.2   | 10.244.0.3   | 10.244.0.4 ...
//	  DNSPod         DNSPod          Pod
//	  DNSServer      CoreDNS         PinnedClient, Load, Stub
//
// If the kernel supports IPv6 the node is dual-stack, with fd00:172:30::/64,
// fd00:10:244::/64 and the ClusterIP fd00:10:96::a.
//
// A DNS pod runs either [DNSServer], an in-process fake with injectable faults, or
// real [CoreDNS]. CoreDNS and dnsguard read their objects from a fake [APIServer].
// Queries come from [Query], a [PinnedClient], an open-loop [Load], or a real
// libc in a [Stub]. Tests create a testbed through package testenv.
//
// [Testbed.StartDataplane] replaces the fake kube-proxy with a model of an eBPF dataplane.
//
// A [Namespace] is only a file descriptor. [Namespace.Do] enters it on a dedicated
// thread. A socket created there stays in the namespace and may be used from any
// goroutine, so one process can run the servers and clients of many pods.
//
// # Invariants
//
//   - Nothing outlives the process, even after SIGKILL. The kernel releases
//     namespaces, interfaces, rules, children and their files without any cleanup code.
//     The exception is the empty cgroup of a killed process that ran a [Dataplane].
//   - The host's rules, routes and sysctls are never changed, and no packet leaves
//     the testbed.
//   - The main thread never enters a namespace.
//   - Packets to a removed pod are dropped without an ICMP error, so clients time out.
//   - The fake kube-proxy never deletes conntrack entries. A client that reuses its
//     source port therefore stays on a dead endpoint.
//
// See namespaces(7), setns(2), veth(4) and PR_SET_PDEATHSIG in prctl(2).
package testbed

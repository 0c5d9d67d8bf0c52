// Package kubelab runs a real Kubernetes cluster on one host, without Docker or VMs:
// etcd, the control plane, nodes with containerd, kubelet, kube-proxy and the ptp CNI
// plugin, and CoreDNS as kubeadm installs it. The Go programs are built from e2e/tools,
// except that KUBE_BIN may name a directory with Kubernetes and etcd. Helm is pinned in
// deploy/go.mod. The others come from Debian (scripts/deps.sh).
//
//	control plane 172.30.0.2
//	   |
//	 fabric 172.30.0.1 ------- internet 203.0.113.53, a DNS server for example.com
//	   |          \
//	 node n1     node n2       172.30.0.11 and 172.30.0.12, booted by node.sh
//	   |
//	 pods 10.244.11.0/24
//
// The cluster is dual-stack, with fd00:172:30::N, fd00:10:244:N::/64 and
// fd00:10:96::/112. kube-dns is at 10.96.0.10 and fd00:10:96::a. The fabric routes each
// pod CIDR to its node, as a cloud network does. Packets to a removed pod or node are
// dropped without an ICMP error.
//
// # Invariants
//
//   - A node is a PID namespace that dies with this process and writes only to a
//     private tmpfs. SIGKILL leaves only empty cgroups and one temporary directory.
//   - The host's network, files and sysctls are never changed, with one exception. If
//     /sys/fs/cgroup is cgroup v2, starting a node enables all available controllers in
//     its cgroup.subtree_control, and they stay enabled.
//   - The package polls for conditions and never sleeps for a fixed time.
package kubelab

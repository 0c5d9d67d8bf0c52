// Package migrate plans the replacement of NodeLocal DNSCache.
//
//	Kubernetes objects or a Corefile --> Objects --> Plan: configuration, problems, notes, commands
//
// NodeLocal forwards some zones past CoreDNS. dnsguard sends everything to kube-dns, and
// so does the node when dnsguard fails open. The plan therefore compares how the two
// Corefiles resolve each zone (routes.go), and checks that pods can reach kube-dns
// (policy.go). outage.go proposes the outage fallback, and notes what still depends on CoreDNS.
// removal.go has the commands that remove NodeLocal, and the pods to restart.
//
// # Invariants
//
//   - Anything that could change an answer is a problem, and so is anything that could
//     not be checked. Missing input is never replaced by a guess.
//   - No command selects pods by label, so none can delete a pod that is not NodeLocal's.
//   - The package does no I/O. The migrate command supplies the objects.
package migrate

// Package migrate plans the replacement of NodeLocal DNSCache.
//
//	Kubernetes objects or a Corefile --> Objects --> Plan: configuration, problems, notes
//
// NodeLocal forwards some zones past CoreDNS. dnsguard sends everything to kube-dns, and
// so does the node when dnsguard fails open. The plan therefore compares how the two
// Corefiles resolve each zone (routes.go), and checks that pods can reach kube-dns
// (policy.go).
//
// # Invariants
//
//   - Anything that could change an answer is a problem, and so is anything that could
//     not be checked. Missing input is never replaced by a guess.
//   - The package does no I/O. cmd/dnsguard supplies the objects.
package migrate

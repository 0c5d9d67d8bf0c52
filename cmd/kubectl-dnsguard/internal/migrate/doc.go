// Package migrate plans the replacement of NodeLocal DNSCache.
//
//	Kubernetes objects or a Corefile --> Objects --> Plan: configuration, problems, notes, commands
//
// NodeLocal forwards some zones past CoreDNS, and so will dnsguard (upstreams.go). But dnsguard has
// no plugins, and CoreDNS gets all queries when it fails open. The plan therefore works out how
// each Corefile forwards each zone (routes.go), and reports the differences (compare.go). Any other
// plugin of NodeLocal that changes answers must first move to CoreDNS. lines.go accounts for the
// lines that change no answer. policy.go checks that pods can reach kube-dns on the ports that
// ports.go resolves. removal.go has the commands that remove NodeLocal.
//
// # Invariants
//
//   - Anything that could change an answer is a problem, and so is anything that could
//     not be checked. Missing input is never replaced by a guess.
//   - The configuration of a plan without problems passes the daemon's parser.
//   - No command selects pods by label, so none can delete a pod that is not NodeLocal's.
//   - The package does no I/O. The migrate command supplies the objects.
package migrate

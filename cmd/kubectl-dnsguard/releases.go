package main

import (
	"slices"

	"github.com/dnsguard/dnsguard/cmd/kubectl-dnsguard/internal/fleet"
	"github.com/dnsguard/dnsguard/internal/finding"
)

// checkReleases warns if several releases select a node. The command runs on the daemon that serves
// the node, which does not know that another is waiting.
func (s *session) checkReleases() {
	var releases, nodes []string
	for _, d := range s.daemons {
		if len(d.Releases) > 1 {
			releases, nodes = append(releases, d.Releases...), append(nodes, d.Node)
		}
	}
	if len(nodes) > 0 {
		slices.Sort(releases)
		s.warn("warning: %s select the same %s, where only one can run: %s",
			fleet.Named("release", slices.Compact(releases)), fleet.Named("node", nodes), finding.OverlapRemedy)
	}
}

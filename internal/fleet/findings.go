package fleet

import (
	"cmp"
	"slices"

	"github.com/dnsguard/dnsguard/internal/finding"
)

// maxCodes is how many different codes of a node count. A daemon reports fewer; the limit keeps a
// compromised node from displacing the rows of the others.
const maxCodes = 20

// Finding is the findings of all nodes that have the same code.
type Finding struct {
	// Finding is the worst of them, and comes from the first of the Nodes.
	finding.Finding
	Nodes []string `json:"nodes"` // worst first
}

// findings groups all findings of the nodes by code. Within a severity, causes come before symptoms,
// so that one broken node is listed above a tenant's bad name on many.
func findings(nodes []Node) []Finding {
	type reported struct {
		finding.Finding
		node string
	}
	var all []reported
	for i := range nodes {
		seen := map[string]bool{}
		for _, f := range nodes[i].Findings { // worst first
			if !seen[f.Code] && len(seen) < maxCodes {
				seen[f.Code], all = true, append(all, reported{f, nodes[i].Name})
			}
		}
	}
	slices.SortStableFunc(all, func(a, b reported) int { return cmp.Compare(b.Severity, a.Severity) })

	groups, index := []Finding{}, map[string]int{}
	for _, f := range all {
		if _, ok := index[f.Code]; !ok {
			index[f.Code], groups = len(groups), append(groups, Finding{Finding: f.Finding})
		}
		g := &groups[index[f.Code]]
		g.Nodes = append(g.Nodes, f.node)
	}
	slices.SortFunc(groups, func(a, b Finding) int {
		return cmp.Or(cmp.Compare(b.Severity, a.Severity), causesFirst(a.Finding, b.Finding), cmp.Compare(len(b.Nodes), len(a.Nodes)), cmp.Compare(a.Code, b.Code))
	})
	return groups
}

func causesFirst(a, b finding.Finding) int {
	switch {
	case a.IsSymptom() == b.IsSymptom():
		return 0
	case a.IsSymptom():
		return 1
	}
	return -1
}

package fleet

import (
	"cmp"
	"slices"

	"github.com/dnsguard/dnsguard/internal/finding"
)

// maxKinds is how many different kinds of findings of a node count. A daemon reports fewer; the limit
// keeps a compromised node from displacing the rows of the others.
const maxKinds = 20

// Finding is the findings of all nodes that have the same code, severity and subject.
type Finding struct {
	// Finding is that of the first of the Nodes.
	finding.Finding
	Nodes []string `json:"nodes"` // sorted

	position int // the earliest in any node's list, where causes precede their effects
}

// kind is what adjacent rows have in common.
type kind struct {
	code     string
	severity finding.Severity
}

func kindOf(f finding.Finding) kind { return kind{f.Code, f.Severity} }

// findings groups all findings of the nodes, which must be sorted by name. Groups of the same kind are
// adjacent. Within a severity, causes come before symptoms, so that one broken node is listed above a
// tenant's bad name on many.
func findings(nodes []Node) []Finding {
	type key struct {
		kind
		subject string
	}
	groups, index := []Finding{}, map[key]int{}
	nodeCount, position := map[kind]int{}, map[kind]int{}
	for i := range nodes {
		name, seen := nodes[i].Name, map[kind]bool{}
		for at, f := range nodes[i].Findings {
			k := key{kindOf(f), f.Subject}
			if !seen[k.kind] {
				if len(seen) == maxKinds {
					continue
				}
				if nodeCount[k.kind] == 0 || at < position[k.kind] {
					position[k.kind] = at
				}
				seen[k.kind] = true
				nodeCount[k.kind]++
			}
			if j, ok := index[k]; !ok {
				index[k], groups = len(groups), append(groups, Finding{f, []string{name}, at})
			} else if g := &groups[j]; g.Nodes[len(g.Nodes)-1] != name {
				g.Nodes, g.position = append(g.Nodes, name), min(g.position, at)
			}
		}
	}
	slices.SortFunc(groups, func(a, b Finding) int {
		ka, kb := kindOf(a.Finding), kindOf(b.Finding)
		return cmp.Or(
			cmp.Compare(b.Severity, a.Severity), causesFirst(a.Finding, b.Finding),
			cmp.Compare(nodeCount[kb], nodeCount[ka]), cmp.Compare(position[ka], position[kb]), cmp.Compare(a.Code, b.Code),
			cmp.Compare(len(b.Nodes), len(a.Nodes)), cmp.Compare(a.position, b.position), cmp.Compare(a.Subject, b.Subject),
		)
	})
	return groups
}

// byKind splits the result of [findings] into its runs of the same kind.
func byKind(all []Finding) (runs [][]Finding) {
	for i, f := range all {
		if i == 0 || kindOf(f.Finding) != kindOf(all[i-1].Finding) {
			runs = append(runs, nil)
		}
		runs[len(runs)-1] = append(runs[len(runs)-1], f)
	}
	return runs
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

package fleet

import (
	"cmp"
	"slices"

	"github.com/dnsguard/dnsguard/internal/finding"
)

// maxKinds is how many different kinds of findings of a node count. A daemon reports fewer; the
// limit keeps a compromised node from displacing the rows of the others.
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

func kindOf(f finding.Finding) kind { return kind{code: f.Code, severity: f.Severity} }

// findings groups all findings of the nodes, which must be sorted by name. Groups of the same kind
// are adjacent. Within a severity, causes come before symptoms, so that one broken node is listed
// above a misspelled name that a workload queries on many nodes.
func findings(nodes []Node) []Finding {
	g := grouper{
		groups:    []Finding{},
		index:     map[groupKey]int{},
		nodeCount: map[kind]int{},
		position:  map[kind]int{},
	}
	for i := range nodes {
		g.addNode(&nodes[i])
	}
	slices.SortFunc(g.groups, g.compare)
	return g.groups
}

// grouper collects the findings of nodes, and what is needed to order them.
type grouper struct {
	groups []Finding
	index  map[groupKey]int // into groups

	nodeCount map[kind]int // how many nodes report the kind
	position  map[kind]int // the earliest in any node's list
}

type groupKey struct {
	kind    kind
	subject string
}

// addNode adds a node's findings of its first maxKinds kinds.
func (g *grouper) addNode(n *Node) {
	seen := map[kind]bool{}
	for position, f := range n.Findings {
		if k := kindOf(f); !seen[k] {
			if len(seen) == maxKinds {
				continue
			}
			seen[k] = true
			g.countKind(k, position)
		}
		g.addFinding(n.Name, f, position)
	}
}

// countKind records that one more node reports k, first at the given position in its list.
func (g *grouper) countKind(k kind, position int) {
	if g.nodeCount[k] == 0 || position < g.position[k] {
		g.position[k] = position
	}
	g.nodeCount[k]++
}

// addFinding adds a node to the group of f, unless it is already there.
func (g *grouper) addFinding(node string, f finding.Finding, position int) {
	key := groupKey{kind: kindOf(f), subject: f.Subject}
	i, ok := g.index[key]
	if !ok {
		g.index[key] = len(g.groups)
		g.groups = append(g.groups, Finding{Finding: f, Nodes: []string{node}, position: position})
		return
	}

	group := &g.groups[i]
	if last := group.Nodes[len(group.Nodes)-1]; last != node {
		group.Nodes = append(group.Nodes, node)
		group.position = min(group.position, position)
	}
}

// compare orders groups by kind. Within a kind, those that the most nodes report come first.
func (g *grouper) compare(a, b Finding) int {
	kindA := kindOf(a.Finding)
	kindB := kindOf(b.Finding)
	return cmp.Or(
		cmp.Compare(b.Severity, a.Severity),
		causesFirst(a.Finding, b.Finding),
		cmp.Compare(g.nodeCount[kindB], g.nodeCount[kindA]),
		cmp.Compare(g.position[kindA], g.position[kindB]),
		cmp.Compare(a.Code, b.Code),

		cmp.Compare(len(b.Nodes), len(a.Nodes)),
		cmp.Compare(a.position, b.position),
		cmp.Compare(a.Subject, b.Subject),
	)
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

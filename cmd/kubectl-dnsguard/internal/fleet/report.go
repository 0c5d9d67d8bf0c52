package fleet

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/dnsguard/dnsguard/internal/admin/status"
	"github.com/dnsguard/dnsguard/internal/finding"
)

// States of a node, besides those that its daemon reports.
const (
	StateUnknown = "unknown" // the daemon could not be queried
	StateAbsent  = "absent"  // there is no dnsguard pod
)

// Node is the part of a node's status that a [Report] keeps.
type Node struct {
	Name    string `json:"node"`
	State   string `json:"state"`
	Version string `json:"version,omitempty"`
	// Severity is nil if no daemon responded, so that the node does not count as fine.
	Severity  *finding.Severity `json:"severity,omitempty"`
	Diagnosis string            `json:"diagnosis"`
	Findings  []finding.Finding `json:"findings,omitempty"`

	reaches map[string]bool // for each DNS pod that the node probed, whether it responded
	sampled bool            // the node probed only some of the DNS pods
	reason  string          // why there is no status, in words that do not depend on the node's pod
}

// Responding describes a node whose daemon returned s. The name comes from the API server, so that
// a node cannot report for another.
func Responding(name string, s *status.Status) Node {
	n := Node{
		Name:      name,
		State:     s.State,
		Version:   s.Version,
		Severity:  new(s.Severity),
		Diagnosis: s.Diagnosis,
		Findings:  s.Findings,
		reaches:   map[string]bool{},
		sampled:   s.Unprobed > 0,
	}
	if len(n.Findings) == 0 {
		// Rows are made from findings, and every node must appear in one.
		n.Findings = []finding.Finding{{
			Kind: finding.Kind{Code: s.Severity.String(), Severity: s.Severity},
			Text: s.Diagnosis,
		}}
	}

	for _, p := range s.DNSPods {
		// A rule or route can keep probes from being sent. That counts as unreachable only if the
		// pod has answered this node before.
		if p.Probes > 0 || p.Answered {
			// A dual-stack pod appears twice, and a response at either address suffices.
			n.reaches[p.Name] = n.reaches[p.Name] || p.Answers > 0
		}
	}
	return n
}

// Unresponsive describes a node whose daemon, in the given pod, could not be queried.
func Unresponsive(name, pod string, err error) Node {
	return Node{
		Name:      name,
		State:     StateUnknown,
		Diagnosis: err.Error(),
		reason:    strings.ReplaceAll(err.Error(), pod, ""),
	}
}

// WithoutDaemon describes a node that has no dnsguard pod. The reason may be empty.
func WithoutDaemon(name, reason string) Node {
	diagnosis := "no dnsguard pod"
	if reason != "" {
		diagnosis += ": " + reason
	}
	return Node{Name: name, State: StateAbsent, Diagnosis: diagnosis, reason: reason}
}

// reachedNone reports whether the node probed a sample of the DNS pods, and got no response. Such
// nodes cannot be grouped by pod, since their samples differ.
func (n *Node) reachedNone() bool {
	for _, responded := range n.reaches {
		if responded {
			return false
		}
	}
	return n.sampled && len(n.reaches) > 0
}

// class orders nodes by how much attention they need.
type class int

const (
	outage class = iota
	degraded
	unknown
	notice
	absent
	fine
)

func (n *Node) class() class {
	switch {
	case n.Severity == nil && n.State == StateAbsent:
		return absent
	case n.Severity == nil:
		return unknown
	case *n.Severity >= finding.Outage:
		return outage
	case *n.Severity >= finding.Degraded:
		return degraded
	case *n.Severity >= finding.Notice:
		return notice
	}
	return fine
}

// Report is the state of a cluster.
type Report struct {
	Failing  int `json:"failingNodes"` // DNS is degraded or down
	Unknown  int `json:"unknownNodes"`
	Absent   int `json:"absentNodes"`
	Sampling int `json:"samplingNodes"` // they probed only a sample of the DNS pods

	Findings    []Finding     `json:"findings"`               // worst first
	States      []State       `json:"states"`                 // most nodes first
	ReachedNone []string      `json:"reachedNoSampledDNSPod"` // nodes, which Unreachable omits
	Unreachable []Unreachable `json:"unreachableDNSPods"`
	Nodes       []Node        `json:"nodes"` // worst first
}

// State is the nodes that have the same state and version.
type State struct {
	State   string   `json:"state"`
	Version string   `json:"version,omitempty"`
	Nodes   []string `json:"nodes"`
}

// Unreachable is a set of DNS pods that answered no probe of the same nodes.
type Unreachable struct {
	Pods []string `json:"pods"`
	From []string `json:"from"`
	// ReachedBy is the least number of other nodes that each of the pods did respond to. Nodes that
	// did not probe a pod count on neither side.
	ReachedBy int `json:"reachedBy"`
}

// Summarize combines nodes into a report.
func Summarize(nodes []Node) *Report {
	nodes = slices.SortedFunc(slices.Values(nodes), func(a, b Node) int { return cmp.Compare(a.Name, b.Name) })
	r := &Report{
		Findings:    findings(nodes),
		States:      states(nodes),
		ReachedNone: []string{},
		Unreachable: unreachable(nodes),
		Nodes:       nodes,
	}

	for i := range nodes {
		if nodes[i].sampled {
			r.Sampling++
		}
		if nodes[i].reachedNone() {
			r.ReachedNone = append(r.ReachedNone, nodes[i].Name)
		}
		switch nodes[i].class() {
		case outage, degraded:
			r.Failing++
		case unknown:
			r.Unknown++
		case absent:
			r.Absent++
		}
	}

	slices.SortStableFunc(r.Nodes, func(a, b Node) int {
		return cmp.Or(cmp.Compare(a.class(), b.class()), cmp.Compare(a.State, b.State))
	})
	return r
}

// states counts the nodes by state and version.
func states(nodes []Node) []State {
	type stateKey struct{ state, version string }
	all := []State{}
	index := map[stateKey]int{} // into all
	for i := range nodes {
		n := &nodes[i]
		key := stateKey{state: n.State, version: n.Version}
		if _, ok := index[key]; !ok {
			index[key] = len(all)
			all = append(all, State{State: n.State, Version: n.Version})
		}
		s := &all[index[key]]
		s.Nodes = append(s.Nodes, n.Name)
	}
	slices.SortStableFunc(all, func(a, b State) int { return cmp.Compare(len(b.Nodes), len(a.Nodes)) })
	return all
}

// unreachable compares the nodes' probes. Pods with the same result are grouped, since a node that
// is cut off reaches none of them. Those that the most nodes cannot reach come first.
func unreachable(nodes []Node) []Unreachable {
	from := map[string][]string{} // by pod, the nodes that it did not respond to
	reachedBy := map[string]int{} // by pod, how many nodes it responded to
	for i := range nodes {
		if nodes[i].reachedNone() {
			continue
		}
		for pod, responded := range nodes[i].reaches {
			if responded {
				reachedBy[pod]++
			} else {
				from[pod] = append(from[pod], nodes[i].Name)
			}
		}
	}

	groups := []Unreachable{}
	index := map[string]int{} // into groups
	for _, pod := range slices.Sorted(maps.Keys(from)) {
		reachable := reachedBy[pod] > 0
		key := fmt.Sprint(reachable, from[pod])
		if _, ok := index[key]; !ok {
			index[key] = len(groups)
			groups = append(groups, Unreachable{From: from[pod], ReachedBy: reachedBy[pod]})
		}
		g := &groups[index[key]]
		g.Pods = append(g.Pods, pod)
		g.ReachedBy = min(g.ReachedBy, reachedBy[pod])
	}
	slices.SortStableFunc(groups, func(a, b Unreachable) int { return cmp.Compare(len(b.From), len(a.From)) })
	return groups
}

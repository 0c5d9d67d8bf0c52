package fleet

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"
)

// Limits of the text.
const (
	maxNames    = 5    // in a list
	maxExamples = 3    // nodes in a finding's row
	maxSubjects = 3    // rows with the same code and severity
	maxFindings = 80   // more than there are pairs of code and severity
	maxRows     = 10   // of the other sections
	maxLine     = 1000 // characters that a node can put on a line
	maxCell     = 40   // characters that a node can put in an aligned column
)

// WriteText prints a summary, one row per finding, and the states of the nodes.
func (r *Report) WriteText(out io.Writer) {
	fmt.Fprint(out, r.headline())
	if r.Absent > 0 {
		fmt.Fprintf(out, " dnsguard is absent from %s.", count(r.Absent, "other node"))
	}
	fmt.Fprintln(out)

	section(out, "\nSEVERITY\tFINDING\tNODES\tEXAMPLES\n", byKind(r.Findings), maxFindings, findingRows)
	section(out, "\n", r.samples(), maxRows, OneLine)
	section(out, "\n", r.Unreachable, maxRows, func(u Unreachable) string { return OneLine(u.String()) })
	section(out, "\nSTATE\tVERSION\tNODES\tEXAMPLES\n", r.States, maxRows, func(s State) string {
		return fmt.Sprintf("%s\t%s\t%d\t%s", cell(s.State), cell(s.Version), len(s.Nodes), List(s.Nodes))
	})
	section(out, "\n", r.reasons(unknown), maxRows, OneLine)
	section(out, "\n", r.reasons(absent), maxRows, OneLine)
}

// headline summarizes the nodes that have a dnsguard pod.
func (r *Report) headline() string {
	total := len(r.Nodes) - r.Absent
	nodes := count(total, "node")
	var text string
	switch {
	case r.Unknown == total:
		return fmt.Sprintf("The state of DNS is unknown: %s could not be queried.", nodes)
	case r.Failing > 0:
		text = fmt.Sprintf("DNS has problems on %d of %s.", r.Failing, nodes)
	default:
		text = fmt.Sprintf("DNS is fine on %d of %s.", total-r.Unknown, nodes)
	}
	if r.Unknown > 0 {
		text += fmt.Sprintf(" %d could not be queried.", r.Unknown)
	}
	return text
}

// section prints the header and up to limit rows in aligned columns, or nothing if there are no
// rows.
func section[T any](out io.Writer, header string, rows []T, limit int, format func(T) string) {
	if len(rows) == 0 {
		return
	}
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprint(w, header)
	for _, row := range rows[:min(len(rows), limit)] {
		fmt.Fprintln(w, format(row))
	}
	if len(rows) > limit {
		fmt.Fprintf(w, "(%d more are in the output of -o json)\n", len(rows)-limit)
	}
	_ = w.Flush()
}

// findingRows formats findings of one kind: a row for each of the first subjects, and one for the
// rest.
func findingRows(all []Finding) string {
	var rows, subjects []string
	nodes := map[string]bool{}
	for i, f := range all {
		if i < maxSubjects {
			rows = append(rows, f.row())
			continue
		}
		subjects = append(subjects, cmp.Or(f.Subject, "-"))
		for _, name := range f.Nodes {
			nodes[name] = true
		}
	}
	if len(subjects) > 0 {
		rows = append(rows, fmt.Sprintf("%s\t%s\t%d\t%d more: %s",
			all[0].Severity, cell(all[0].Code), len(nodes), len(subjects), OneLine(List(subjects))))
	}
	return strings.Join(rows, "\n")
}

func (f Finding) row() string {
	examples := f.Nodes[0] + ": " + OneLine(f.Text)
	if others := f.Nodes[1:]; len(others) > 0 {
		examples += " (also " + list(others, maxExamples-1) + ")"
	}
	return fmt.Sprintf("%s\t%s\t%d\t%s", f.Severity, cell(f.Code), len(f.Nodes), examples)
}

// samples says whether nodes probed only a sample of the DNS pods, and which reached none of
// theirs.
func (r *Report) samples() (lines []string) {
	if r.Sampling > 0 {
		lines = append(lines, count(r.Sampling, "node")+" probed only a sample of the DNS pods, "+
			"so the counts of findings about DNS pods are lower bounds.")
	}
	if len(r.ReachedNone) > 0 {
		lines = append(lines, fmt.Sprintf("On %d of them (%s), no sampled pod responds: "+
			"check their network path to the DNS pods, and policies that block nodes.",
			len(r.ReachedNone), List(r.ReachedNone)))
	}
	return lines
}

// reasons says why the nodes of a class have no status, the most common reason first. Nodes with
// the same reason share a line, which has the text of the first, so that a command in it names a
// real pod.
func (r *Report) reasons(c class) []string {
	var first []*Node              // the first node with each reason
	nodes := map[string][]string{} // by reason
	for i := range r.Nodes {
		if n := &r.Nodes[i]; n.class() == c {
			if nodes[n.reason] == nil {
				first = append(first, n)
			}
			nodes[n.reason] = append(nodes[n.reason], n.Name)
		}
	}
	slices.SortStableFunc(first, func(a, b *Node) int {
		return cmp.Compare(len(nodes[b.reason]), len(nodes[a.reason]))
	})

	lines := make([]string, len(first))
	for i, n := range first {
		lines[i] = Named("node", nodes[n.reason]) + ": " + n.Diagnosis
	}
	return lines
}

// cell formats a value that a node reports. A long one would widen every row.
func cell(s string) string { return fmt.Sprintf("%.*s", maxCell, cmp.Or(OneLine(s), "-")) }

// String states what was observed, and what to check.
func (u Unreachable) String() string {
	pods := Named("DNS pod", u.Pods)
	if u.ReachedBy == 0 {
		return fmt.Sprintf("No probe of %s got a response (sent from %s): "+
			"check the pod's log, and policies that block nodes.", pods, List(u.From))
	}
	return fmt.Sprintf("On %s, probes of %s get no response, but they do on %s: check the network path between them.",
		Named("node", u.From), pods, count(u.ReachedBy, "other node"))
}

// Named returns a noun and a [List], such as "nodes a, b".
func Named(noun string, names []string) string {
	if len(names) != 1 {
		noun += "s"
	}
	return noun + " " + List(names)
}

// List joins the first few names, and counts the others.
func List(names []string) string { return list(names, maxNames) }

func list(names []string, limit int) string {
	if len(names) > limit {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:limit], ", "), len(names)-limit)
	}
	return strings.Join(names, ", ")
}

// OneLine joins the lines of a node's text and limits its length, so that it cannot pass for
// another node's.
func OneLine(s string) string {
	return fmt.Sprintf("%.*s", maxLine, strings.Join(strings.Fields(s), " "))
}

func count(n int, noun string) string {
	if n != 1 {
		noun += "s"
	}
	return fmt.Sprintf("%d %s", n, noun)
}

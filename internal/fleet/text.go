package fleet

import (
	"cmp"
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
)

// Limits of the text.
const (
	maxNames = 5    // in a list
	maxRows  = 20   // of one kind
	maxLine  = 1000 // characters that a node can put on a line
)

// WriteText prints a summary, and a table of the nodes.
func (r *Report) WriteText(out io.Writer) {
	fmt.Fprintf(out, "DNS has problems on %d of %d nodes.", r.Failing, len(r.Nodes)-r.Absent)
	if r.Unknown > 0 {
		fmt.Fprintf(out, " %d could not be queried.", r.Unknown)
	}
	if r.Absent > 0 {
		fmt.Fprintf(out, " dnsguard is absent from %s.", count(r.Absent, "other node"))
	}
	fmt.Fprintln(out)
	for _, u := range r.Unreachable[:min(len(r.Unreachable), maxRows)] {
		fmt.Fprintln(out, OneLine(u.String()))
	}
	if more := len(r.Unreachable) - maxRows; more > 0 {
		fmt.Fprintf(out, "-o json lists %s of DNS pods that some nodes do not reach.\n", count(more, "more group"))
	}

	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "\nNODE\tSTATE\tVERSION\tFINDING\tDIAGNOSIS")
	for rest := r.Nodes; len(rest) > 0; {
		first, alike := &rest[0], 1
		for alike < len(rest) && rest[alike].class() == first.class() && rest[alike].State == first.State {
			alike++
		}
		for _, n := range rest[:min(alike, maxRows)] {
			code := ""
			if len(n.Findings) > 0 {
				code = n.Findings[0].Code
			}
			fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\n", n.Name, cell(n.State), cell(n.Version), cell(code), OneLine(n.Diagnosis))
		}
		if alike > maxRows {
			fmt.Fprintf(w, "(%d more)\t%s\t\t\tof the same severity; -o json lists them\n", alike-maxRows, cell(first.State))
		}
		rest = rest[alike:]
	}
	_ = w.Flush()
}

// cell formats a value that a node reports. A long one would widen every row.
func cell(s string) string { return fmt.Sprintf("%.40s", cmp.Or(OneLine(s), "-")) }

// String states what was observed, and where that points.
func (u Unreachable) String() string {
	pods := Named("DNS pod", u.Pods)
	if u.ReachedBy == 0 {
		return fmt.Sprintf("No node gets a response from %s (probed from %s): check the pod's log, and policies that block nodes.", pods, List(u.From))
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
func List(names []string) string {
	if len(names) > maxNames {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:maxNames], ", "), len(names)-maxNames)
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

package cluster

import (
	"fmt"
	"slices"
	"strings"
)

// report is docs/LOSSES.md.
type report struct{ text strings.Builder }

const reportHead = `# What clients lose

Written by ` + "`make losses`" + `, which plays each event on real Kubernetes nodes while clients ask
kube-dns: in pods and on the nodes' own network, over UDP and TCP, from fixed and from new
ports, for one known name and for names that nobody has asked for. Two nodes see the same
event at the same time: one has dnsguard, the other has not.

**A lost query** is one without a good answer within 3 seconds. These clients ask once. A
real resolver asks again after 5 seconds: for its user a lost query is 5 seconds of waiting.

dnsguard answers pods' UDP queries. Queries over TCP take the ordinary path to CoreDNS, and so
do names that are new to the node when the node itself asks: these are lost as without
dnsguard.
`

func (r *report) String() string { return reportHead + r.text.String() }

// add adds what was lost beside kube-proxy in one mode.
func (r *report) add(mode string, all []losses) {
	fmt.Fprintf(&r.text, "\n## kube-proxy in %s mode\n\n", mode)
	r.text.WriteString("| event | IPv4: with dnsguard | without | IPv6: with dnsguard | without |\n|---|---|---|---|---|\n")
	for _, e := range events() {
		r.row(e.name, all, func(l losses) bool { return l.event == e.name && !l.ipv6 }, func(l losses) bool { return l.event == e.name && l.ipv6 })
	}
	r.text.WriteString("\nAll events together, by kind of client:\n\n")
	r.text.WriteString("| client | in a pod: with dnsguard | without | on the node's network: with dnsguard | without |\n|---|---|---|---|---|\n")
	var names []string
	for name := range kinds() {
		names = append(names, name)
	}
	slices.Sort(names)
	for _, name := range names {
		r.row(name, all, func(l losses) bool { return l.kind == name && l.pod }, func(l losses) bool { return l.kind == name && !l.pod })
	}
}

// row has two pairs of numbers: with dnsguard and without.
func (r *report) row(name string, all []losses, pairs ...func(losses) bool) {
	r.text.WriteString("| " + name + " |")
	for _, of := range pairs {
		for _, guarded := range []bool{true, false} {
			fmt.Fprintf(&r.text, " %v |", sum(all, func(l losses) bool { return of(l) && l.guarded == guarded }))
		}
	}
	r.text.WriteString("\n")
}

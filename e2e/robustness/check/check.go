package check

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

// Report is the result of [Check].
type Report struct {
	Findings []Finding
	// Judged counts the lookups to which each rule applied. Without any, the run says
	// nothing about that rule.
	Judged map[Rule]int
	// Disturbed counts the lookups whose timing proves nothing, because of a Transition or a
	// busy machine.
	Disturbed int
}

// Finding holds the lookups that break a rule for the same reason.
type Finding struct {
	Rule      Rule
	Exception string // that excuses them; empty for a violation, which fails the test
	Lookups   []Lookup
}

// Check applies all rules to a history.
func Check(h *History) Report {
	r := Report{Judged: map[Rule]int{}}
	var random []Lookup
	for _, l := range h.Lookups {
		disturbed := h.disturbed(l)
		if disturbed {
			r.Disturbed++
		} else if h.random(l) {
			r.Judged[SameRate]++
			random = append(random, l)
		}
		for _, rule := range h.lookupRules() {
			switch {
			case !rule.applies(l):
			case rule.holds(l):
				r.Judged[rule.name]++
			case !disturbed || h.timeless(rule.name, l):
				r.Judged[rule.name]++
				r.add(h, rule.name, l)
			}
		}
	}
	r.add(h, SameRate, h.excessLosses(random)...)
	r.add(h, ResetOnce, h.excessResets()...)
	return r
}

// add files lookups that break a rule.
func (r *Report) add(h *History, rule Rule, lookups ...Lookup) {
	for _, l := range lookups {
		var exception string
		if rule == NeverWorse {
			exception = h.exception(l)
		}
		i := slices.IndexFunc(r.Findings, func(f Finding) bool { return f.Rule == rule && f.Exception == exception })
		if i < 0 {
			i, r.Findings = len(r.Findings), append(r.Findings, Finding{Rule: rule, Exception: exception})
		}
		r.Findings[i].Lookups = append(r.Findings[i].Lookups, l)
	}
}

// Violates reports whether the rule was broken without an exception.
func (r Report) Violates(rule Rule) bool {
	return slices.ContainsFunc(r.Findings, func(f Finding) bool { return f.Rule == rule && f.Exception == "" })
}

// String summarizes the finding in a line. A violation also shows who was affected.
func (f Finding) String() string {
	first, last := f.Lookups[0], f.Lookups[len(f.Lookups)-1]
	extent := fmt.Sprintf("%d lookups from %.1f to %.1f s", len(f.Lookups), first.At.Seconds(), last.At.Seconds())
	if f.Exception != "" {
		return fmt.Sprintf("exception (%s): %s", f.Exception, extent)
	}
	return fmt.Sprintf("VIOLATION of %q: %s\n  clients: %s\n  names: %s\n  first: %v\n  last: %v", f.Rule, extent,
		f.tally(func(l Lookup) string { return l.Client.Kind }), f.tally(func(l Lookup) string { return l.Name.Kind }), first, last)
}

func (f Finding) tally(key func(Lookup) string) string {
	counts := map[string]int{}
	for _, l := range f.Lookups {
		counts[key(l)]++
	}
	var parts []string
	for _, k := range slices.Sorted(maps.Keys(counts)) {
		parts = append(parts, fmt.Sprint(k, " ", counts[k]))
	}
	return strings.Join(parts, ", ")
}

// String shows both results.
func (l Lookup) String() string {
	return fmt.Sprintf("%s: %s %v; control: %v", l.Client.Kind, l.Name.FQDN, l.Guarded, l.Control)
}

// String shows the outcome and its latency.
func (r Result) String() string {
	return fmt.Sprintf("%s in %v", cmp.Or(r.Answer, r.Failure), r.Took.Round(time.Millisecond))
}

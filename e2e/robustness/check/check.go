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
	Rule    Rule
	Verdict Verdict
	Reason  string // the exception or the known fault
	Lookups []Lookup
}

// Verdict says whether a finding fails the test.
type Verdict string

// The verdicts.
const (
	Violation Verdict = "VIOLATION"
	Excused   Verdict = "exception"
	Known     Verdict = "known fault"
)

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
		verdict, reason := Violation, ""
		if event := h.exception(l); event != "" && rule == NeverWorse {
			verdict, reason = Excused, event
		} else if behavior := h.knownFault(rule, l); behavior != "" {
			verdict, reason = Known, behavior
		}
		i := slices.IndexFunc(r.Findings, func(f Finding) bool { return f.Rule == rule && f.Reason == reason })
		if i < 0 {
			i, r.Findings = len(r.Findings), append(r.Findings, Finding{Rule: rule, Verdict: verdict, Reason: reason})
		}
		r.Findings[i].Lookups = append(r.Findings[i].Lookups, l)
	}
}

// Violates reports whether the rule was broken without an exception or a known fault.
func (r Report) Violates(rule Rule) bool {
	return slices.ContainsFunc(r.Findings, func(f Finding) bool { return f.Rule == rule && f.Verdict == Violation })
}

// String summarizes the finding in a line. A violation also shows who was affected.
func (f Finding) String() string {
	first, last := f.Lookups[0], f.Lookups[len(f.Lookups)-1]
	extent := fmt.Sprintf("%d lookups from %.1f to %.1f s", len(f.Lookups), first.At.Seconds(), last.At.Seconds())
	if f.Verdict != Violation {
		return fmt.Sprintf("%s (%s): %s", f.Verdict, f.Reason, extent)
	}
	return fmt.Sprintf("%s of %q: %s\n  clients: %s\n  names: %s\n  first: %v\n  last: %v", f.Verdict, f.Rule, extent,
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

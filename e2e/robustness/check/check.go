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
	// Judged counts the lookups that satisfied or violated each rule. Without any, the run says
	// nothing about that rule.
	Judged map[Rule]int
	Totals
}

// Totals counts lookups.
type Totals struct {
	Lookups int
	// Comparable counts the lookups that succeeded on the control.
	Comparable int
	// Strict counts the comparable lookups whose failure with dnsguard would be a violation.
	Strict int
	// Disturbed counts the comparable lookups whose failure would be excused as noise.
	Disturbed int
	// These count the lookups whose results differ between the nodes, whether or not an exception
	// covers them.
	FailedGuarded, FailedControl, LateGuarded int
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
		r.count(h, l)
		if e := h.excuse(NeverWorse, l); e != nil && e.kind == chance {
			r.Judged[SameRate]++
			random = append(random, l)
		}
		for _, rule := range h.lookupRules() {
			if rule.applies(l) {
				r.judge(h, rule, l)
			}
		}
	}
	for _, l := range h.excessLosses(random) {
		r.add(SameRate, "", l)
	}
	return r
}

// judge records whether a lookup satisfies a rule, violates it, or is excused.
func (r *Report) judge(h *History, rule lookupRule, l Lookup) {
	if rule.holds(l) {
		r.Judged[rule.name]++
		return
	}
	if e := h.excuse(rule.name, l); e != nil {
		r.add(rule.name, e.event, l)
		return
	}
	r.Judged[rule.name]++
	r.add(rule.name, "", l)
}

func (t *Totals) count(h *History, l Lookup) {
	t.Lookups++
	guarded := h.succeeded(l, l.Guarded)
	if !h.succeeded(l, l.Control) {
		if guarded {
			t.FailedControl++
		}
		return
	}

	t.Comparable++
	if !guarded {
		t.FailedGuarded++
	} else if h.worse(l, l.Guarded, l.Control) {
		t.LateGuarded++
	}

	// Find out how the lookup would have been judged if dnsguard had lost it.
	l.Guarded = Result{Failure: "lost", Took: l.Control.Took + noticeable, Dialed: l.Guarded.Dialed}
	if e := h.excuse(NeverWorse, l); e == nil {
		t.Strict++
	} else if e.kind == noise {
		t.Disturbed++
	}
}

// String summarizes the totals in a line.
func (t Totals) String() string {
	strictPercent := 100 * t.Strict / max(t.Comparable, 1)
	return fmt.Sprintf("%d lookups: %d failed only with dnsguard, %d only on the control, and %d were late; "+
		"%d succeeded on the control, of which %d%% were judged strictly",
		t.Lookups, t.FailedGuarded, t.FailedControl, t.LateGuarded, t.Comparable, strictPercent)
}

// add files a lookup that breaks a rule.
func (r *Report) add(rule Rule, exception string, l Lookup) {
	i := slices.IndexFunc(r.Findings, func(f Finding) bool { return f.Rule == rule && f.Exception == exception })
	if i < 0 {
		i = len(r.Findings)
		r.Findings = append(r.Findings, Finding{Rule: rule, Exception: exception})
	}
	r.Findings[i].Lookups = append(r.Findings[i].Lookups, l)
}

// Violates reports whether the rule was broken without an exception.
func (r Report) Violates(rule Rule) bool {
	return slices.ContainsFunc(r.Findings, func(f Finding) bool { return f.Rule == rule && f.Exception == "" })
}

// String summarizes the finding in a line. A violation also shows who was affected.
func (f Finding) String() string {
	first := f.Lookups[0]
	last := f.Lookups[len(f.Lookups)-1]
	extent := fmt.Sprintf("%d lookups from %.1f to %.1f s", len(f.Lookups), first.At.Seconds(), last.At.Seconds())
	if f.Exception != "" {
		return fmt.Sprintf("exception to %q (%s): %s", f.Rule, f.Exception, extent)
	}
	clients := f.tally(func(l Lookup) string { return l.Client.Kind })
	names := f.tally(func(l Lookup) string { return l.Name.Kind })
	return fmt.Sprintf("VIOLATION of %q: %s\n  clients: %s\n  names: %s\n  first: %v\n  last: %v",
		f.Rule, extent, clients, names, first, last)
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

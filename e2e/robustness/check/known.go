package check

import (
	"slices"
	"strings"
	"time"
)

// knownFault is a defect that is not fixed yet. It is reported but does not fail the test.
// Match it as narrowly as possible, and delete the entry with the fix.
type knownFault struct {
	behavior string
	rules    []Rule
	matches  func(Lookup) bool
}

func (h *History) knownFaults() []knownFault {
	return []knownFault{
		{
			"An ExternalName Service loses its cached addresses when the resolver behind CoreDNS fails.",
			[]Rule{SurvivesOutage, NeverWorse},
			func(l Lookup) bool {
				return l.Name.Kind == "alias" && l.Guarded.Answer != "" && !h.hasAddress(l) &&
					h.overlaps(l.At-coreDNSFailureTTL-freshness, l.end(), ResolverDown)
			},
		},
		{
			"A Service loses its cached address if its ports change during an outage.",
			[]Rule{SurvivesOutage},
			func(l Lookup) bool {
				resolved, _ := h.lastResolved(l)
				return strings.Contains(l.Name.FQDN, ".svc.") && h.about("ports-change").overlaps(resolved-freshness, l.end(), Fault)
			},
		},
		{
			"If CoreDNS's watch lags by more than 10 s, a Service's old address is served for up to 30 s longer.",
			[]Rule{Fresh},
			func(l Lookup) bool {
				changed, _ := h.validUntil(l, l.Guarded)
				return (l.Name.Kind == "service" || l.Name.Kind == "transient") &&
					h.covers(changed, changed+10*time.Second, CoreDNSLags) && h.ended(l.At-maxTTL, l.At, CoreDNSLags)
			},
		},
	}
}

// knownFault returns the defect that explains why l breaks the rule, or "".
func (h *History) knownFault(rule Rule, l Lookup) string {
	for _, k := range h.knownFaults() {
		if slices.Contains(k.rules, rule) && k.matches(l) {
			return k.behavior
		}
	}
	return ""
}

package check

import "slices"

// knownFault is a defect that is not fixed yet. It is reported but does not fail the test.
// Match it as narrowly as possible, and delete the entry with the fix.
type knownFault struct {
	behavior string
	rules    []Rule
	matches  func(Lookup) bool
}

func (h *History) knownFaults() []knownFault {
	return []knownFault{}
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

package finding

import (
	"fmt"
	"slices"
	"strings"
)

// Severity ranks findings. In JSON it is a string.
type Severity uint8

// The severities. dnsguard status exits 1 from Degraded on.
const (
	Fine     Severity = iota
	Notice            // worth knowing, but no significant impact on clients was observed
	Degraded          // some queries or clients are affected
	Outage            // the node's clients cannot use the upstream
)

func severityNames() []string { return []string{"fine", "notice", "degraded", "outage"} }

// String returns the name in lowercase.
func (s Severity) String() string { return severityNames()[s] }

// MarshalText returns the name.
func (s Severity) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

// UnmarshalText accepts the results of MarshalText.
func (s *Severity) UnmarshalText(text []byte) error {
	i := slices.Index(severityNames(), string(text))
	if i < 0 {
		return fmt.Errorf("unknown severity %q", text)
	}
	*s = Severity(i)
	return nil
}

// Kind is a finding without its text. kinds.go defines one for each code.
type Kind struct {
	Code     string   `json:"code"`
	Severity Severity `json:"severity"`           // the default; see [Kind.As]
	NotReady bool     `json:"notReady,omitempty"` // the finding makes /readyz fail
	// Subject is the workload, DNS pod or part of dnsguard that the finding is about, if it is
	// about a single one. Findings with different subjects are set, cleared and listed
	// independently.
	Subject string `json:"subject,omitempty"`
}

// About returns the kind with a subject.
func (k Kind) About(subject string) Kind {
	k.Subject = subject
	return k
}

// As returns the kind with another severity.
func (k Kind) As(s Severity) Kind {
	k.Severity = s
	return k
}

// Newf returns a finding of this kind.
func (k Kind) Newf(format string, args ...any) Finding {
	return Finding{Kind: k, Text: fmt.Sprintf(format, args...)}
}

// Runbook returns the URL of the kind's section in the runbook.
func (k Kind) Runbook() string {
	return "https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md#" + k.Code
}

// Finding is one observation.
type Finding struct {
	Kind
	// Text is one sentence without its period: a summary, a colon, and evidence or a remedy.
	Text string `json:"text"`
}

// Is reports whether the finding is of one of the kinds, whatever its severity. A kind without a
// subject matches all findings with its code.
func (f Finding) Is(kinds ...Kind) bool {
	return slices.ContainsFunc(kinds, func(k Kind) bool {
		return k.Code == f.Code && (k.Subject == "" || k.Subject == f.Subject)
	})
}

// IsSymptom reports whether the finding describes what workloads experience, rather than a fault of
// the node or the cluster.
func (f Finding) IsSymptom() bool { return f.Is(symptoms...) }

// String returns "code: text".
func (f Finding) String() string { return f.Code + ": " + f.Text }

// Summary returns the text before the colon.
func (f Finding) Summary() string {
	summary, _, _ := strings.Cut(f.Text, ": ")
	return summary
}

// Detail returns the text after the colon.
func (f Finding) Detail() string {
	_, detail, _ := strings.Cut(f.Text, ": ")
	return detail
}

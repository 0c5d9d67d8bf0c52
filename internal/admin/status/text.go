package status

import (
	"cmp"
	"fmt"
	"io"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/dnsguard/dnsguard/internal/finding"
	"github.com/dnsguard/dnsguard/internal/util/histogram"
)

// These limits keep the cause on the screen when every workload is affected. The JSON has
// everything.
const (
	maxFindings     = 12
	maxWorkloadRows = 10
)

// WriteText prints the findings, one per line, followed by the observations.
func (s *Status) WriteText(out io.Writer) {
	s.writeFindings(out)
	if len(s.Workloads) > 0 {
		fmt.Fprintln(out)
		WriteWorkloads(out, s.TopWorkloads())
	}

	table(out, "\nDNS POD\tADDRESS\tLATENCY\tPROBES FAILED\tFLOWS", s.Endpoints(), func(p *DNSPod) []string {
		failed := fmt.Sprintf("%d of %d %s", p.Failed(), p.Probes, p.Rcode)
		return []string{p.Name, p.Address, duration(p.Latency), failed, strconv.Itoa(p.Flows)}
	})
	table(out, "\nFAILED AT\tCLIENT\tQUERY\tRCODE\tLATENCY\tCAUSE", s.Failures, func(l *Lookup) []string {
		at := l.Time.Local().Format(time.TimeOnly)
		cause := cmp.Or(l.Error, l.Source)
		return []string{at, l.ClientName(), l.Name + " " + l.Type, l.Rcode, duration(l.Took), cause}
	})

	saved := fmt.Sprintf("%s cache hits, %s stale answers, %s successful retries, %s purged flows",
		thousands(s.Saved.Hits), thousands(s.Saved.Stale), thousands(s.Saved.Retries), thousands(s.Saved.Purged))
	facts := append([]Fact{{Name: "since start", Text: saved}}, s.Facts...)
	table(out, "", facts, func(f *Fact) []string { return []string{f.Name, f.Text} })
}

func (s *Status) writeFindings(out io.Writer) {
	if s.Severity == finding.Fine {
		fmt.Fprintf(out, "%s.\n", s.Diagnosis)
		return
	}
	for _, f := range s.TopFindings() {
		fmt.Fprintf(out, "%s: %s. [%s]\n", f.Severity, f.Text, f.Code)
	}
	if more := s.MoreFindings(); more > 0 {
		fmt.Fprintf(out, "%d more findings are in the JSON output.\n", more)
	}
	fmt.Fprintln(out, "Runbook:", s.Findings[0].Runbook())
}

// TopFindings returns the findings that the status shows.
func (s *Status) TopFindings() []finding.Finding {
	return s.Findings[:min(len(s.Findings), maxFindings)]
}

// MoreFindings returns the number of findings that [Status.TopFindings] omits.
func (s *Status) MoreFindings() int { return max(0, len(s.Findings)-maxFindings) }

// WriteWorkloads prints the table of dnsguard top.
func WriteWorkloads(out io.Writer, rows []Workload) {
	const header = "WORKLOAD (LAST MINUTE)\tQUERIES\tCACHED\tSTALE\tNXDOMAIN\tWASTED\tERRORS\tUNANSWERED\tP50\tP99"
	table(out, header, rows, func(w *Workload) []string {
		return []string{
			w.ID(),
			thousands(w.Queries),
			percent(w.Hits, w.Queries),
			thousands(w.Stale),
			thousands(w.NXDomain),
			percent(w.SearchSteps, w.Queries),
			thousands(w.Errors),
			thousands(w.Unanswered),
			quantile(w.P50),
			quantile(w.P99),
		}
	})
}

// table prints aligned columns, or nothing if there are no rows.
func table[T any](out io.Writer, header string, rows []T, cells func(*T) []string) {
	if len(rows) == 0 {
		return
	}
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, header)
	for i := range rows {
		fmt.Fprintln(w, strings.Join(cells(&rows[i]), "\t"))
	}
	_ = w.Flush()
}

// TopWorkloads returns the workloads that the status shows.
func (s *Status) TopWorkloads() []Workload {
	return s.Workloads[:min(len(s.Workloads), maxWorkloadRows)]
}

// Endpoints returns the DNS Service followed by its pods.
func (s *Status) Endpoints() []DNSPod {
	if s.Service == nil {
		return nil
	}
	return append([]DNSPod{*s.Service}, s.DNSPods...)
}

// Failed returns the number of probes that were lost or got an error.
func (p *DNSPod) Failed() int { return p.Probes - p.Answers + p.Errors }

// String formats the lookup as a line of dnsguard log.
func (l Lookup) String() string {
	at := l.Time.Local().Format("15:04:05.000")
	return strings.TrimSpace(fmt.Sprintf("%s  %-36s  %-56s  %-8s  %6s  %s  %s",
		at, l.ClientName(), l.Name+" "+l.Type, l.Rcode, duration(l.Took), l.Source, l.Error))
}

// thousands formats a number with thousands separators.
func thousands(n uint64) string {
	if n < 1000 {
		return strconv.FormatUint(n, 10)
	}
	return fmt.Sprintf("%s,%03d", thousands(n/1000), n%1000)
}

func percent(part, whole uint64) string { return thousands(100*part/max(1, whole)) + "%" }

// duration formats seconds. Zero means not measured.
func duration(s float64) string {
	if s == 0 {
		return "-"
	}
	d := time.Duration(s * float64(time.Second))
	if d < 10*time.Millisecond {
		return d.Round(10 * time.Microsecond).String()
	}
	return d.Round(time.Millisecond).String()
}

// quantile formats the bound of a histogram's bucket. The last bound also stands for all longer
// times.
func quantile(s float64) string {
	bounds := histogram.Bounds()
	switch last := len(bounds) - 1; {
	case s == 0:
		return duration(s)
	case s >= bounds[last].Seconds():
		return ">" + bounds[last-1].String()
	default:
		return "<" + duration(s)
	}
}

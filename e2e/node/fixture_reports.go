//go:build linux

package node

import (
	"context"
	"encoding/json"
	"regexp"
	"slices"
	"strings"

	"github.com/dnsguard/dnsguard/internal/admin"
	"github.com/dnsguard/dnsguard/internal/admin/status"
)

func (d *daemon) status() (s status.Status) {
	d.t.Helper()
	ctx, cancel := context.WithTimeout(d.t.Context(), eventually)
	defer cancel()
	must(d.t, admin.GetJSON(ctx, d.control, "/statusz", &s))
	return s
}

// awaitDiagnosis waits until dnsguard status exits with code and the text of its first finding
// starts with want. It returns the findings.
func (d *daemon) awaitDiagnosis(code int, want string) (findings string) {
	d.t.Helper()
	got, first := 0, regexp.MustCompile(`^(\w+: )?`+regexp.QuoteMeta(want))
	defer func() { d.t.Logf("status (exit %d): %s", got, findings) }()
	await(d.t, want, func() bool {
		got, findings = d.n.command("status", "--config", d.config)
		findings, _, _ = strings.Cut(findings, "\n\n")
		return got == code && first.MatchString(findings)
	})
	return findings
}

// awaitProbed waits until every DNS pod has answered one of the guard's probes.
func (d *daemon) awaitProbed() {
	d.t.Helper()
	await(d.t, "the guard's first probes", func() bool {
		return !slices.ContainsFunc(d.status().DNSPods, func(p status.DNSPod) bool { return !p.Answered })
	})
}

// outcomes counts queries by what the client received.
type outcomes struct{ NoError, NXDomain, Errors, Unanswered float64 }

// outcomes reads the node's or a workload's metrics.
func (d *daemon) outcomes(prefix string, labels ...string) (o outcomes) {
	o.Unanswered = d.metric(prefix+"unanswered_queries_total", labels...)
	o.NoError = d.metric(prefix+"responses_total", append(labels, "NOERROR")...)
	o.NXDomain = d.metric(prefix+"responses_total", append(labels, "NXDOMAIN")...)
	o.Errors = d.metric(prefix+"responses_total", labels...) - o.NoError - o.NXDomain
	return o
}

func (d *daemon) topWorkload() *status.Workload {
	d.t.Helper()
	var rows []status.Workload
	_, out := d.n.command("top", "--config", d.config, "-o", "json")
	if err := json.Unmarshal([]byte(out), &rows); err != nil || len(rows) == 0 {
		d.t.Fatalf("top: %v: %s", err, out)
	}
	return &rows[0]
}

// clients returns how many pairs of a pod and an IP family have an access verdict.
func (d *daemon) clients(verdict string) int {
	return int(d.metric("dnsguard_intercept_clients", verdict))
}

//go:build linux

package deploy

import (
	"encoding/json"
	"errors"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/prometheus/common/model"
	promparser "github.com/prometheus/prometheus/promql/parser"
	"sigs.k8s.io/yaml"

	"github.com/dnsguard/dnsguard/e2e/testbed/hostenv"
)

// metric is a row of docs/reference/metrics.md.
type metric struct {
	kind   string // counter, gauge, histogram
	labels []string
}

// registered returns the metrics that are declared in the daemon's source.
func registered(t *testing.T) map[string][]string {
	t.Helper()
	files, err := filepath.Glob(filepath.Join("..", "internal", "admin", "metrics", "*.go"))
	if err != nil || len(files) == 0 {
		t.Fatalf("no source: %v", err)
	}
	out := map[string][]string{}
	for _, file := range files {
		f, err := parser.ParseFile(token.NewFileSet(), file, nil, 0)
		if err != nil {
			t.Fatal(err)
		}
		ast.Inspect(f, func(n ast.Node) bool {
			call, ok := n.(*ast.CallExpr)
			if !ok || len(call.Args) < 2 {
				return true
			}
			if name, ok := call.Fun.(*ast.Ident); !ok || name.Name != "desc" {
				return true
			}
			var words []string
			for _, a := range call.Args {
				lit, ok := a.(*ast.BasicLit)
				if !ok {
					t.Errorf("%s: arguments of desc must be literals", file)
					return true
				}
				word, err := strconv.Unquote(lit.Value)
				if err != nil {
					t.Error(err)
				}
				words = append(words, word)
			}
			out["dnsguard_"+words[0]] = words[2:]
			return true
		})
	}
	return out
}

// documented returns the metrics of docs/reference/metrics.md.
func documented(t *testing.T) map[string]metric {
	t.Helper()
	data, err := os.ReadFile(filepath.Join("..", "docs", "reference", "metrics.md"))
	if err != nil {
		t.Fatal(err)
	}
	out := map[string]metric{}
	row := regexp.MustCompile("(?m)^\\| `(dnsguard_[a-z_]+)`[^|]*\\| (counter|gauge|histogram) \\|([^|]*)\\|")
	word := regexp.MustCompile("(?:^|[ ;,])`([a-z]+)`(?:[:,;]|$)")
	for _, m := range row.FindAllStringSubmatch(string(data), -1) {
		d := metric{kind: m[2]}
		for group := range strings.SplitSeq(m[3], ";") {
			// Label names precede a colon, and their values follow it.
			name, _, values := strings.Cut(group, ":")
			if values {
				name += ":"
			}
			for _, l := range word.FindAllStringSubmatch(strings.TrimSpace(name), -1) {
				d.labels = append(d.labels, l[1])
			}
		}
		out[m[1]] = d
	}
	return out
}

// docs/reference/metrics.md must list exactly the daemon's metrics and labels.
func TestMetricsDocumented(t *testing.T) {
	got := map[string][]string{}
	for name, m := range documented(t) {
		got[name] = slices.Sorted(slices.Values(m.labels))
	}
	want := map[string][]string{}
	for name, l := range registered(t) {
		want[name] = slices.Sorted(slices.Values(l))
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("(-daemon +docs/reference/metrics.md)\n%s", diff)
	}
}

var histogramSuffix = regexp.MustCompile(`_(bucket|sum|count)$`)

// metricOf returns the metric that a series belongs to.
func metricOf(known map[string]metric, series string) (metric, bool) {
	if m, ok := known[series]; ok {
		return m, true
	}
	if m := known[histogramSuffix.ReplaceAllString(series, "")]; m.kind == "histogram" {
		return m, true
	}
	switch series {
	case "process_cpu_seconds_total", "process_resident_memory_bytes": // client_golang's
		return metric{}, true
	case "up": // Prometheus's own
		return metric{}, true
	case "ALERTS":
		return metric{labels: []string{"alertname", "alertstate"}}, true
	}
	return metric{}, false
}

// checkExpr checks that an expression parses and uses only existing metrics and labels.
func checkExpr(t *testing.T, known map[string]metric, text string) {
	t.Helper()
	expr, err := promparser.NewParser(promparser.Options{}).ParseExpr(text)
	if err != nil {
		t.Errorf("%v\n%s", err, text)
		return
	}
	allowed := []string{"instance", "le"}
	selectors := 0
	promparser.Inspect(expr, func(n promparser.Node, _ []promparser.Node) error {
		s, ok := n.(*promparser.VectorSelector)
		if !ok {
			return nil
		}
		selectors++
		m, ok := metricOf(known, s.Name)
		if !ok {
			t.Errorf("there is no metric %s\n%s", s.Name, text)
		}
		allowed = append(allowed, m.labels...)
		for _, l := range s.LabelMatchers {
			implicit := l.Name == model.MetricNameLabel || l.Name == "instance" || l.Name == "le"
			if !implicit && !slices.Contains(m.labels, l.Name) {
				t.Errorf("%s has no label %s\n%s", s.Name, l.Name, text)
			}
		}
		return nil
	})
	if selectors == 0 {
		t.Errorf("no selector in: %s", text)
	}
	promparser.Inspect(expr, func(n promparser.Node, _ []promparser.Node) error {
		switch n := n.(type) {
		case *promparser.AggregateExpr:
			for _, l := range n.Grouping {
				if !slices.Contains(allowed, l) {
					t.Errorf("by %s: no metric has that label\n%s", l, text)
				}
			}
		case *promparser.MatrixSelector:
			name := n.VectorSelector.(*promparser.VectorSelector).Name
			if known[name].kind == "gauge" && !strings.Contains(text, "_over_time(") {
				t.Errorf("a rate of the gauge %s\n%s", name, text)
			}
		}
		return nil
	})
}

// rule is an alert or a recording rule.
type rule struct {
	Alert, Record, Expr string
	Labels, Annotations map[string]string
}

// rules returns the rules of rules.yaml.
func rules(t *testing.T) (all []rule) {
	t.Helper()
	data, err := os.ReadFile(filepath.Join("monitoring", "rules.yaml"))
	if err != nil {
		t.Fatal(err)
	}
	var file struct{ Groups []struct{ Rules []rule } }
	if err := yaml.Unmarshal(data, &file); err != nil {
		t.Fatal(err)
	}
	for _, g := range file.Groups {
		all = append(all, g.Rules...)
	}
	return all
}

// runbooks is the public URL of docs/runbook.md.
const runbooks = "https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md"

// Every alert has a valid expression, a summary, a description, and a runbook section
// that starts with a command.
func TestRules(t *testing.T) {
	known := documented(t)
	guide, err := os.ReadFile(filepath.Join("..", "docs", "runbook.md"))
	if err != nil {
		t.Fatal(err)
	}
	headings := anchors(string(guide))
	var names []string
	for _, r := range rules(t) {
		if r.Record != "" {
			known[r.Record] = metric{kind: "gauge", labels: []string{"node", "namespace", "workload", "problem", "cause"}}
		}
		checkExpr(t, known, r.Expr)
		if r.Record != "" {
			continue
		}
		names = append(names, r.Alert)
		if !slices.Contains([]string{"critical", "warning", "info"}, r.Labels["severity"]) {
			t.Errorf("%s: severity %q", r.Alert, r.Labels["severity"])
		}
		anchor := strings.ToLower(r.Alert)
		if want := runbooks + "#" + anchor; r.Annotations["runbook_url"] != want || r.Annotations["description"] == "" || r.Annotations["summary"] == "" {
			t.Errorf("%s: %v", r.Alert, r.Annotations)
		}
		if !headings[anchor] {
			t.Errorf("docs/runbook.md has no heading #%s", anchor)
		}
	}
	var explained []string
	for _, m := range regexp.MustCompile(`(?m)^### (DNSGuard\w+)\n\n    (\S)`).FindAllStringSubmatch(string(guide), -1) {
		explained = append(explained, m[1])
	}
	if diff := cmp.Diff(names, explained); diff != "" {
		t.Errorf("alerts, in their order (-rules.yaml +runbook.md)\n%s", diff)
	}
}

// The PrometheusRule and the chart's copy must match rules.yaml.
func TestPrometheusRule(t *testing.T) {
	const head = `# Generated from rules.yaml: go test . -update
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: dnsguard
  namespace: kube-system
  labels: {app.kubernetes.io/name: dnsguard}
spec:
`
	plain, err := os.ReadFile(filepath.Join("monitoring", "rules.yaml"))
	if err != nil {
		t.Fatal(err)
	}
	checkGenerated(t, filepath.Join(chartDir, "rules.yaml"), string(plain))
	var out strings.Builder
	out.WriteString(head)
	for line := range strings.Lines(string(plain)) {
		if !strings.HasPrefix(line, "#") {
			out.WriteString(strings.TrimRight("  "+line, " "))
		}
	}
	checkGenerated(t, filepath.Join("monitoring", "prometheusrule.yaml"), out.String())
	var a struct{ Spec any }
	var b any
	if err := yaml.Unmarshal([]byte(out.String()), &a); err != nil {
		t.Fatal(err)
	}
	if err := yaml.Unmarshal(plain, &b); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(b, a.Spec); diff != "" {
		t.Errorf("(-rules.yaml +prometheusrule.yaml)\n%s", diff)
	}
}

// Panels have valid expressions and do not overlap, and no ratio exceeds 100% in an
// incident.
func TestDashboard(t *testing.T) {
	type panel struct {
		ID          int
		Type        string
		Title       string
		GridPos     struct{ H, W, X, Y int }
		Targets     []struct{ Expr, LegendFormat string }
		FieldConfig struct{ Defaults struct{ Unit string } }
	}
	var d struct {
		Title, UID string
		Templating struct {
			List []struct {
				Name       string
				Definition string
			}
		}
		Panels []panel
	}
	data, err := os.ReadFile(filepath.Join("monitoring", "dashboard.json"))
	if err != nil {
		t.Fatal(err)
	}
	if err := json.Unmarshal(data, &d); err != nil {
		t.Fatal(err)
	}
	known := documented(t)
	ids := map[int]bool{}
	excesses := map[string][]string{} // expressions that must have no result
	for i, p := range d.Panels {
		if ids[p.ID] || p.Title == "" {
			t.Errorf("panel %d, %q", p.ID, p.Title)
		}
		ids[p.ID] = true
		for _, q := range d.Panels[:i] {
			a, b := p.GridPos, q.GridPos
			if a.X < b.X+b.W && b.X < a.X+a.W && a.Y < b.Y+b.H && b.Y < a.Y+a.H {
				t.Errorf("%q overlaps %q", p.Title, q.Title)
			}
		}
		if p.GridPos.X+p.GridPos.W > 24 || p.Type != "row" && len(p.Targets) == 0 {
			t.Errorf("%q: %+v, %d expressions", p.Title, p.GridPos, len(p.Targets))
		}
		for _, target := range p.Targets {
			if !strings.Contains(target.Expr, `instance=~"$instance"`) {
				t.Errorf("%q ignores the instance variable", p.Title)
			}
			expr := strings.NewReplacer("$__rate_interval", "5m", "$__range", "1h", "$instance", ".*").Replace(target.Expr)
			checkExpr(t, known, expr)
			if strings.Contains(target.LegendFormat, "instance") {
				t.Errorf("%q shows addresses instead of node names", p.Title)
			}
			if p.FieldConfig.Defaults.Unit == "percentunit" {
				excesses["max_over_time(("+expr+")[1h:1m]) > 1.001"] = nil
			}
		}
	}
	for _, v := range d.Templating.List {
		if v.Name == "instance" {
			checkExpr(t, known, strings.TrimPrefix(v.Definition, "query_result"))
		}
	}
	for incident := range incidents {
		replay(t, incident, excesses)
	}
}

// object is a mapping in promtool's test file.
type object = map[string]any

// expect returns a promtool query whose result at a time must be 1 for exactly the given label
// sets.
func expect(expr string, at time.Duration, labelSets []string) object {
	var samples []object
	for _, labels := range labelSets {
		samples = append(samples, object{"labels": labels, "value": 1})
	}
	return object{"expr": expr, "eval_time": at.String(), "exp_samples": samples}
}

// promtool runs Prometheus's rule tests on rules.yaml.
func promtool(t *testing.T, tests ...object) {
	t.Helper()
	if _, err := exec.LookPath("promtool"); err != nil {
		hostenv.Missing(t, errors.New("promtool: run scripts/deps.sh test"))
	}
	ruleFile, err := filepath.Abs(filepath.Join("monitoring", "rules.yaml"))
	if err != nil {
		t.Fatal(err)
	}
	text, err := yaml.Marshal(object{
		"rule_files": []string{ruleFile}, "tests": tests,
		"evaluation_interval": "30s", "group_eval_order": []string{"dnsguard-failures", "dnsguard-warnings"},
	})
	if err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(t.TempDir(), "test.yaml")
	if err := os.WriteFile(file, text, 0o600); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.CommandContext(t.Context(), "promtool", "test", "rules", file).CombinedOutput(); err != nil {
		t.Errorf("promtool: %v\n%s", err, out)
	}
}

// incidents maps recordings of real nodes to the alerts that must fire. They are written by
// "go test -tags long ./e2e/cluster -run TestRecord -record". Two recorded seconds are replayed as
// a minute: unanswered queries are counted in batches, so the counter does not grow every second.
var incidents = map[string][]string{
	"healthy":             nil,
	"coredns-outage":      {nodeFailures},              // stale answers hide the first 20 s from clients
	"firewall-drops-ipv4": {"DNSGuardUpstreamFailing"}, // IPv6 still works
}

func TestIncidents(t *testing.T) {
	t.Parallel()
	for incident, alerts := range incidents {
		t.Run(incident, func(t *testing.T) {
			var want []string
			for _, name := range alerts {
				want = append(want, named(name))
			}
			replay(t, incident, map[string][]string{`group by (alertname) (last_over_time(ALERTS{alertstate="firing"}[1h]))`: want})
		})
	}
}

// replay evaluates the rules on a recording. At its end, each expression must have the value 1
// for exactly the given label sets.
func replay(t *testing.T, incident string, want map[string][]string) {
	t.Helper()
	recording, err := os.ReadFile(filepath.Join("monitoring", "testdata", incident+".txt"))
	if err != nil {
		t.Fatal(err)
	}
	var input, queries []object
	minutes := 0
	for line := range strings.Lines(string(recording)) {
		series, values, _ := strings.Cut(strings.TrimSpace(line), "} ")
		var scrapes []string
		for pair := range slices.Chunk(strings.Fields(values), 2) {
			scrapes = append(scrapes, pair[0])
		}
		input = append(input, object{"series": series + "}", "values": strings.Join(scrapes, " ")})
		minutes = max(minutes, len(scrapes)-1)
	}
	for expr, labelSets := range want {
		queries = append(queries, expect(expr, time.Duration(minutes)*time.Minute, labelSets))
	}
	promtool(t, object{"name": incident, "interval": "1m", "input_series": input, "promql_expr_test": queries})
}

package deploy

import (
	"encoding/json"
	"fmt"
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

	"github.com/google/go-cmp/cmp"
	"github.com/prometheus/common/model"
	promparser "github.com/prometheus/prometheus/promql/parser"
	"sigs.k8s.io/yaml"
)

// metric is a row of docs/metrics.md.
type metric struct {
	kind   string // counter, gauge, histogram
	labels []string
}

// registered returns the metrics that are declared in the daemon's source.
func registered(t *testing.T) map[string][]string {
	t.Helper()
	files, err := filepath.Glob(filepath.Join("..", "internal", "admin", "*.go"))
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

// documented returns the metrics of docs/metrics.md.
func documented(t *testing.T) map[string]metric {
	t.Helper()
	data, err := os.ReadFile(filepath.Join("..", "docs", "metrics.md"))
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

// docs/metrics.md must list exactly the daemon's metrics and labels.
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
		t.Errorf("(-daemon +docs/metrics.md)\n%s", diff)
	}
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
		m, ok := known[s.Name]
		if base := regexp.MustCompile(`_(bucket|sum|count)$`).ReplaceAllString(s.Name, ""); !ok && known[base].kind == "histogram" {
			m, ok = known[base], true
		}
		switch s.Name {
		case "process_cpu_seconds_total", "process_resident_memory_bytes": // client_golang's
			ok = true
		case "up": // Prometheus's own
			ok = true
		}
		if !ok {
			t.Errorf("there is no metric %s\n%s", s.Name, text)
		}
		allowed = append(allowed, m.labels...)
		for _, l := range s.LabelMatchers {
			if l.Name != model.MetricNameLabel && l.Name != "instance" && l.Name != "le" && !slices.Contains(m.labels, l.Name) {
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

// Every alert has a valid expression, a summary that names the node, and a runbook section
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
		checkExpr(t, known, r.Expr)
		if r.Record != "" {
			known[r.Record] = metric{kind: "gauge"}
			continue
		}
		names = append(names, r.Alert)
		if r.Alert != "DNSGuardAbsent" && !strings.Contains(r.Annotations["summary"], "{{ $labels.node }}") {
			t.Errorf("%s: the summary does not name the node", r.Alert)
		}
		if !slices.Contains([]string{"critical", "warning", "info"}, r.Labels["severity"]) {
			t.Errorf("%s: severity %q", r.Alert, r.Labels["severity"])
		}
		anchor := strings.ToLower(r.Alert)
		if want := runbooks + "#" + anchor; r.Annotations["runbook_url"] != want || len(r.Annotations) != 2 || r.Annotations["summary"] == "" {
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

// promtool runs a file of Prometheus's rule tests.
func promtool(t *testing.T, file string) {
	t.Helper()
	if _, err := exec.LookPath("promtool"); err != nil {
		const missing = "promtool is missing: run scripts/deps.sh test"
		if os.Getenv("DNSGUARD_REQUIRE_KERNEL") == "1" {
			t.Fatal(missing)
		}
		t.Skip(missing)
	}
	if out, err := exec.CommandContext(t.Context(), "promtool", "test", "rules", file).CombinedOutput(); err != nil {
		t.Errorf("promtool: %v\n%s", err, out)
	}
}

// TestAlerts runs rules_test.yaml, in which each alert must fire.
func TestAlerts(t *testing.T) {
	t.Parallel()
	file := filepath.Join("monitoring", "rules_test.yaml")
	tests, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	for _, r := range rules(t) {
		if r.Alert != "" && !strings.Contains(string(tests), fmt.Sprintf("alertname=%q", r.Alert)) {
			t.Errorf("%s has no test in which it fires", r.Alert)
		}
	}
	promtool(t, file)
}

// incidents maps recordings of real nodes to the alerts that must fire. They are written by
// "go test ./e2e/cluster -run TestRecord -record"; each recorded second is replayed as a minute.
var incidents = map[string][]string{
	"healthy":             nil,
	"coredns-outage":      {"DNSGuardNodeFailures", "DNSGuardClientFailures", "DNSGuardServingStale", "DNSGuardUpstreamDown", "DNSGuardHighReinjectRate"},
	"firewall-drops-ipv4": {"DNSGuardUpstreamDown"}, // IPv6 still works
}

func TestIncidents(t *testing.T) {
	t.Parallel()
	for incident, alerts := range incidents {
		t.Run(incident, func(t *testing.T) {
			var want []string
			for _, name := range alerts {
				want = append(want, fmt.Sprintf("{alertname=%q}", name))
			}
			replay(t, incident, map[string][]string{`group by (alertname) (last_over_time(ALERTS{alertstate="firing"}[1h]))`: want})
		})
	}
}

// replay evaluates the rules on a recording. At its end, each expression must have the value 1
// for exactly the given label sets.
func replay(t *testing.T, incident string, want map[string][]string) {
	t.Helper()
	type object = map[string]any
	recording, err := os.ReadFile(filepath.Join("monitoring", "testdata", incident+".txt"))
	if err != nil {
		t.Fatal(err)
	}
	var input, queries []object
	minutes := 0
	for line := range strings.Lines(string(recording)) {
		series, values, _ := strings.Cut(strings.TrimSpace(line), "} ")
		input = append(input, object{"series": series + "}", "values": values})
		minutes = max(minutes, strings.Count(values, " "))
	}
	for expr, labelSets := range want {
		var samples []object
		for _, labels := range labelSets {
			samples = append(samples, object{"labels": labels, "value": 1})
		}
		queries = append(queries, object{"expr": expr, "eval_time": fmt.Sprintf("%dm", minutes), "exp_samples": samples})
	}
	ruleFile, err := filepath.Abs(filepath.Join("monitoring", "rules.yaml"))
	if err != nil {
		t.Fatal(err)
	}
	text, err := yaml.Marshal(object{
		"rule_files": []string{ruleFile}, "group_eval_order": []string{"dnsguard-nodes"},
		"tests": []object{{"name": incident, "interval": "1m", "input_series": input, "promql_expr_test": queries}},
	})
	if err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(t.TempDir(), "test.yaml")
	if err := os.WriteFile(file, text, 0o600); err != nil {
		t.Fatal(err)
	}
	promtool(t, file)
}

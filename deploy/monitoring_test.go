package deploy

import (
	"context"
	"encoding/json"
	"errors"
	"go/ast"
	"go/parser"
	"go/token"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/prometheus/prometheus/promql"
	promparser "github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/chunks"
	"github.com/prometheus/prometheus/util/annotations"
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

// rules returns the alerts of rules.yaml.
func rules(t *testing.T) []rulefmt.Rule {
	t.Helper()
	// It parses the templates of the annotations as well.
	groups, errs := rulefmt.ParseFile(filepath.Join("monitoring", "rules.yaml"), false, model.UTF8Validation, promparser.NewParser(promparser.Options{}), slog.New(slog.DiscardHandler))
	for _, err := range errs {
		t.Error(err)
	}
	var all []rulefmt.Rule
	for _, g := range groups.Groups {
		all = append(all, g.Rules...)
	}
	return all
}

// runbooks is the public URL of docs/runbook.md.
const runbooks = "https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md"

// Every alert has a valid expression, a summary, and a runbook section that starts with
// a command.
func TestRules(t *testing.T) {
	known := documented(t)
	guide, err := os.ReadFile(filepath.Join("..", "docs", "runbook.md"))
	if err != nil {
		t.Fatal(err)
	}
	headings := anchors(string(guide))
	var names []string
	for _, r := range rules(t) {
		names = append(names, r.Alert)
		checkExpr(t, known, r.Expr)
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
			if p.FieldConfig.Defaults.Unit != "percentunit" {
				continue
			}
			for incident := range incidents {
				if out := firing(t, rulefmt.Rule{Expr: "(" + expr + ") > 1.001"}, recording(t, incident)); len(out) > 0 {
					t.Errorf("%q exceeds 100%% in the recording %s", p.Title, incident)
				}
			}
		}
	}
	for _, v := range d.Templating.List {
		if name := regexp.MustCompile(`^label_values\((\w+), instance\)$`).FindStringSubmatch(v.Definition); v.Name == "instance" && (name == nil || known[name[1]].kind == "") {
			t.Errorf("variable %s: %s", v.Name, v.Definition)
		}
	}
}

// series is a time series in promtool's notation, with one sample per minute.
type series string

// TestAlerts evaluates each alert on input that must fire it and on input that must
// not.
func TestAlerts(t *testing.T) {
	const steady = "0+600x60" // 10 a second
	workload := func(rcode, responses, unanswered series) []series {
		const cart = `{instance="a",namespace="shop",workload="cart"`
		return []series{
			"dnsguard_workload_queries_total" + cart + "} " + steady,
			"dnsguard_workload_responses_total" + cart + `,rcode="other"} 0x60`,
			"dnsguard_workload_responses_total" + cart + `,rcode="` + rcode + `"} ` + responses,
			"dnsguard_workload_unanswered_queries_total" + cart + "} " + unanswered,
		}
	}
	cases := map[string]struct {
		fires    []series
		labels   string // of the alert that fires
		inactive []series
	}{
		"DNSGuardClientFailures": {
			fires: workload("SERVFAIL", "0+9x60", "0+9x60"), labels: `{instance="a",namespace="shop",workload="cart"}`,
			inactive: workload("NXDOMAIN", "0+500x60", "0+9x60"),
		},
		"DNSGuardServingStale": {
			fires: []series{`dnsguard_responses_total{instance="a",source="stale"} ` + steady}, labels: `{instance="a"}`,
			inactive: []series{`dnsguard_responses_total{instance="a",source="stale"} 0x20 500x40`},
		},
		"DNSGuardAbsent": {
			fires: []series{`up{instance="a"} 1x60`}, labels: `{}`,
			inactive: []series{`dnsguard_build_info{instance="a"} 1x60`},
		},
		"DNSGuardDown": {
			fires: []series{`up{instance="a"} 1x5 0x60`, `dnsguard_build_info{instance="a"} 1x5`}, labels: `{instance="a"}`,
			// Another program's target, and a process that was replaced.
			inactive: []series{`up{instance="b"} 0x60`, `up{instance="a"} 1x20 0x3 1x40`, `dnsguard_build_info{instance="a"} 1x60`},
		},
		"DNSGuardNotReady": {
			fires: []series{`dnsguard_ready{instance="a"} 1x10 0x60`}, labels: `{instance="a"}`,
			inactive: []series{`dnsguard_ready{instance="a"} 1x20 0x3 1x40`},
		},
		"DNSGuardConfigRefused": {
			fires: []series{`dnsguard_config_last_reload_successful{instance="a"} 1x10 0x60`}, labels: `{instance="a"}`,
			inactive: []series{`dnsguard_config_last_reload_successful{instance="a"} 1x10 0x3 1x60`},
		},
		"DNSGuardRestartRequired": {
			fires: []series{`dnsguard_config_restart_required{instance="a"} 0x5 1x100`}, labels: `{instance="a"}`,
			inactive: []series{`dnsguard_config_restart_required{instance="a"} 0x5 1x30 0x100`},
		},
		"DNSGuardWatchStale": {
			fires: []series{`dnsguard_snapshot_age_seconds{instance="a"} 0+60x60`}, labels: `{instance="a"}`,
			inactive: []series{`dnsguard_snapshot_age_seconds{instance="a"} 60x60`},
		},
		"DNSGuardOverload": {
			fires: []series{`dnsguard_shed_total{instance="a",reason="in_flight"} 0+6x60`, `dnsguard_shed_total{instance="a",reason="client"} 0x60`}, labels: `{instance="a",reason="in_flight"}`,
			inactive: []series{`dnsguard_shed_total{instance="a",reason="in_flight"} 7x60`},
		},
		"DNSGuardSocketDrops": {
			fires: []series{`dnsguard_socket_drops_total{instance="a",address="10.96.0.10:53"} 0+6x60`}, labels: `{instance="a"}`,
			inactive: []series{`dnsguard_socket_drops_total{instance="a",address="10.96.0.10:53"} 7x60`},
		},
		"DNSGuardCacheSmall": {
			fires: []series{`dnsguard_cache_bytes{instance="a"} 99x60`, `dnsguard_cache_limit_bytes{instance="a"} 100x60`, `dnsguard_cache_evictions_total{instance="a"} ` + steady}, labels: `{instance="a"}`,
			inactive: []series{`dnsguard_cache_bytes{instance="a"} 99x60`, `dnsguard_cache_limit_bytes{instance="a"} 100x60`, `dnsguard_cache_evictions_total{instance="a"} 0+6x60`},
		},
		"DNSGuardUpstreamFailing": {
			fires: []series{`dnsguard_upstream_failures_total{instance="a",upstream="u",reason="timeout"} 0+60x60`, `dnsguard_upstream_queries_total{instance="a",upstream="u",transport="udp"} ` + steady}, labels: `{instance="a",upstream="u"}`,
			inactive: []series{`dnsguard_upstream_failures_total{instance="a",upstream="u",reason="timeout"} 0+6x60`, `dnsguard_upstream_queries_total{instance="a",upstream="u",transport="udp"} ` + steady},
		},
		"DNSGuardUpstreamDown": {
			fires: []series{`dnsguard_upstream_up{instance="a",upstream="u",transport="udp"} 0x60`}, labels: `{instance="a",upstream="u",transport="udp"}`,
			inactive: []series{`dnsguard_upstream_up{instance="a",upstream="u",transport="udp"} 1x20 0x3 1x40`},
		},
		"DNSGuardWrongAnswers": {
			fires: []series{`dnsguard_upstream_mismatched_responses_total{instance="a",upstream="u"} 0+6x60`}, labels: `{instance="a",upstream="u"}`,
			inactive: []series{`dnsguard_upstream_mismatched_responses_total{instance="a",upstream="u"} 5x60`},
		},
		"DNSGuardNotIntercepting": {
			fires: []series{`dnsguard_intercept_active{instance="a",address="10.96.0.10"} 0x60`}, labels: `{instance="a",address="10.96.0.10"}`,
			inactive: []series{`dnsguard_intercept_active{instance="a",address="10.96.0.10"} 1x20 0x5 1x40`},
		},
		"DNSGuardHighReinjectRate": {
			fires: []series{`dnsguard_intercept_bypassed_total{instance="a",reason="overload"} 0+6x60`, `dnsguard_intercept_bypassed_total{instance="a",reason="upstream_unusable"} 0+90x60`, `dnsguard_cache_misses_total{instance="a"} 0+6x60`}, labels: `{instance="a"}`,
			// A small share of the misses.
			inactive: []series{`dnsguard_intercept_bypassed_total{instance="a",reason="overload"} 0+60x60`, `dnsguard_cache_misses_total{instance="a"} ` + steady},
		},
		"DNSGuardTooSlow": {
			fires: []series{`dnsguard_intercept_bypassed_total{instance="a",reason="daemon_slow"} 0x50 200x10`}, labels: `{instance="a"}`,
			inactive: []series{`dnsguard_intercept_bypassed_total{instance="a",reason="denied"} 0x50 200x10`},
		},
		"DNSGuardKubeProxyLags": {
			fires: []series{`dnsguard_guard_recreated_total{instance="a"} 0+2x60`}, labels: `{instance="a"}`,
			inactive: []series{`dnsguard_guard_recreated_total{instance="a"} 0x50 500x10`},
		},
		"DNSGuardGuardErrors": {
			fires: []series{`dnsguard_guard_errors_total{instance="a",op="delete"} 0+1x60`}, labels: `{instance="a",op="delete"}`,
			inactive: []series{`dnsguard_guard_errors_total{instance="a",op="delete"} 0x40 1x20`},
		},
		"DNSGuardConntrackFull": {
			fires: []series{`dnsguard_conntrack_entries{instance="a"} 95x60`, `dnsguard_conntrack_limit{instance="a"} 100x60`}, labels: `{instance="a"}`,
			inactive: []series{`dnsguard_conntrack_entries{instance="a"} 95x60`, `dnsguard_conntrack_limit{instance="a"} 0x60`},
		},
		"DNSGuardInsertFailed": {
			fires: []series{`dnsguard_conntrack_insert_failed_total{instance="a"} ` + steady}, labels: `{instance="a"}`,
			inactive: []series{`dnsguard_conntrack_insert_failed_total{instance="a"} 0+6x60`},
		},
	}
	for _, r := range rules(t) {
		t.Run(r.Alert, func(t *testing.T) {
			c, ok := cases[r.Alert]
			if !ok {
				t.Fatal("has no test case")
			}
			delete(cases, r.Alert)
			want, err := promparser.NewParser(promparser.Options{}).ParseMetric(c.labels)
			if err != nil {
				t.Fatal(err)
			}
			if got := firing(t, r, c.fires); !slices.Equal(got, []string{want.String()}) {
				t.Errorf("fires for %v, want %s", got, want)
			}
			if got := firing(t, r, c.inactive); len(got) > 0 {
				t.Errorf("fires unexpectedly for %v", got)
			}
			// During a rollout, a node has series from two pods.
			if got := firing(t, r, twoPods(t, c.inactive)); len(got) > 0 {
				t.Errorf("with two pods: fires unexpectedly for %v", got)
			}
			if got := firing(t, r, twoPods(t, c.fires)); len(got) == 0 {
				t.Error("with two pods: does not fire")
			}
		})
	}
	for name := range cases {
		t.Errorf("there is no alert %s", name)
	}
}

// incidents maps recordings of real nodes to the alerts that must fire. They are written by
// "go test ./e2e/cluster -run TestRecord -record"; each recorded second is replayed as a minute.
var incidents = map[string][]string{
	"healthy":             nil,
	"coredns-outage":      {"DNSGuardClientFailures", "DNSGuardServingStale", "DNSGuardUpstreamDown", "DNSGuardHighReinjectRate"},
	"firewall-drops-ipv4": {"DNSGuardUpstreamDown"}, // IPv6 still works
}

func recording(t *testing.T, incident string) (input []series) {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("monitoring", "testdata", incident+".txt"))
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(text)) {
		input = append(input, series(line))
	}
	return input
}

func TestIncidents(t *testing.T) {
	for incident, want := range incidents {
		input := recording(t, incident)
		var got []string
		for _, r := range rules(t) {
			if len(firing(t, r, input)) > 0 {
				got = append(got, r.Alert)
			}
		}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("%s (-want +fires)\n%s", incident, diff)
		}
	}
}

// twoPods duplicates each series with two pod labels.
func twoPods(t *testing.T, input []series) []series {
	t.Helper()
	var out []series
	for _, s := range input {
		name, rest, ok := strings.Cut(string(s), "{")
		if !ok {
			t.Fatalf("no labels: %s", s)
		}
		out = append(out, series(name+`{pod="old",`+rest), series(name+`{pod="new",`+rest))
	}
	return out
}

// firing evaluates a rule once a minute, and returns the label sets for which it ever
// fires.
func firing(t *testing.T, r rulefmt.Rule, input []series) []string {
	t.Helper()
	parse := promparser.NewParser(promparser.Options{})
	var data []storage.Series
	end := time.Unix(0, 0)
	for _, text := range input {
		l, values, err := parse.ParseSeriesDesc(string(text))
		if err != nil {
			t.Fatalf("%s: %v", text, err)
		}
		var samples []chunks.Sample
		for i, v := range values {
			if v.Omitted {
				continue
			}
			at := time.Unix(int64(i)*60, 0)
			samples = append(samples, sample{at.UnixMilli(), v.Value})
			if at.After(end) {
				end = at
			}
		}
		data = append(data, storage.NewListSeries(l, samples))
	}
	engine := promql.NewEngine(promql.EngineOpts{
		Logger: slog.New(slog.DiscardHandler), MaxSamples: 1e6, Timeout: time.Minute, Parser: parse,
	})
	q, err := engine.NewRangeQuery(t.Context(), queryable(data), nil, r.Expr, time.Unix(0, 0), end, time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	defer q.Close()
	matrix, err := q.Exec(t.Context()).Matrix()
	if err != nil {
		t.Fatal(err)
	}
	var out []string
	for _, s := range matrix {
		held, last := time.Duration(0), int64(-1)
		for _, p := range s.Floats {
			if last < 0 || p.T-last > time.Minute.Milliseconds() {
				held = 0
			} else {
				held += time.Duration(p.T-last) * time.Millisecond
			}
			last = p.T
			if held >= time.Duration(r.For) {
				out = append(out, s.Metric.DropReserved(func(n string) bool { return n == model.MetricNameLabel }).String())
				break
			}
		}
	}
	slices.Sort(out)
	return out
}

// sample is a value at a time, in milliseconds.
type sample struct {
	t int64
	f float64
}

func (s sample) T() int64                      { return s.t }
func (s sample) ST() int64                     { return 0 }
func (s sample) F() float64                    { return s.f }
func (s sample) H() *histogram.Histogram       { return nil }
func (s sample) FH() *histogram.FloatHistogram { return nil }
func (s sample) Type() chunkenc.ValueType      { return chunkenc.ValFloat }
func (s sample) Copy() chunks.Sample           { return s }

// queryable is an in-memory storage.Queryable.
type queryable []storage.Series

func (q queryable) Querier(_, _ int64) (storage.Querier, error) { return querier{q}, nil }

type querier struct{ all []storage.Series }

func (q querier) Select(_ context.Context, _ bool, _ *storage.SelectHints, matchers ...*labels.Matcher) storage.SeriesSet {
	set := &seriesSet{next: -1}
	for _, s := range q.all {
		if !slices.ContainsFunc(matchers, func(m *labels.Matcher) bool { return !m.Matches(s.Labels().Get(m.Name)) }) {
			set.all = append(set.all, s)
		}
	}
	return set
}

func (q querier) LabelValues(context.Context, string, *storage.LabelHints, ...*labels.Matcher) ([]string, annotations.Annotations, error) {
	return nil, nil, errors.ErrUnsupported
}

func (q querier) LabelNames(context.Context, *storage.LabelHints, ...*labels.Matcher) ([]string, annotations.Annotations, error) {
	return nil, nil, errors.ErrUnsupported
}

func (q querier) Close() error { return nil }

type seriesSet struct {
	all  []storage.Series
	next int
}

func (s *seriesSet) Next() bool                        { s.next++; return s.next < len(s.all) }
func (s *seriesSet) At() storage.Series                { return s.all[s.next] }
func (s *seriesSet) Err() error                        { return nil }
func (s *seriesSet) Warnings() annotations.Annotations { return nil }

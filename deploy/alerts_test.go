//go:build linux

package deploy

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"
)

// signals are a node's series, without the prefix dnsguard_ and the target's labels. The value of a
// counter is its rate per second.
type signals map[string]float64

func (s signals) with(others ...signals) signals {
	all := maps.Clone(s)
	for _, other := range others {
		maps.Copy(all, other)
	}
	return all
}

const (
	servfails      = `responses_total{source="upstream",rcode="SERVFAIL"}`
	bypassed       = `responses_total{source="bypass",rcode="NOERROR"}`
	unanswered     = `unanswered_queries_total{}`
	upstreamUp     = `upstream_up{upstream="10.96.0.10:53",transport="udp"}`
	stale          = `responses_total{source="stale",rcode="NOERROR"}`
	serviceFailing = `dns_service_failing{}`
	fast           = `query_duration_seconds_bucket{le="0.5"}`
)

func state(name string) string { return fmt.Sprintf(`intercept_state_info{state=%q}`, name) }

// workloads returns n workloads of 40 queries per second, of which the first few get errors at a
// rate.
func workloads(n, failing int, rate float64) signals {
	s := signals{servfails: float64(failing) * rate}
	for i := range n {
		labels := fmt.Sprintf(`namespace="shop",workload="app%d"`, i)
		s["workload_queries_total{"+labels+"}"] = 40
		if i < failing {
			s[`workload_responses_total{rcode="SERVFAIL",`+labels+"}"] = rate
		}
	}
	return s
}

// healthy is a node with some failures, all below the thresholds.
var healthy = workloads(4, 4, 0.05).with(signals{
	"up{}":                   1,
	"ready{}":                1,
	"intercept_active{}":     1,
	"config_valid{}":         1,
	"snapshot_age_seconds{}": 5,
	"conntrack_entries{}":    80,
	"conntrack_limit{}":      100,

	"query_duration_seconds_count{}": 160,
	fast:                             159,
	unanswered:                       0,
	"cache_misses_total{}":           10,

	upstreamUp:                             1,
	`upstream_queries_total{upstream="a"}`: 10,
	`upstream_failures_total{upstream="a",reason="timeout"}`: 0.2,
})

// A fault replaces some of a healthy node's signals while it lasts.
type fault struct {
	name  string
	alert string // on one node
	cause string // of a warning, or the beginning of a page's description
	signals
}

const (
	nodeFailures    = "DNSGuardNodeFailures"
	clusterFailures = "DNSGuardClusterFailures"
)

const (
	unavailable   = "kube-dns is unavailable. "
	notSynced     = "CoreDNS has not synced with the API server, and fails cluster names. "
	livingOnStale = "Clients are living on stale answers: do not restart dnsguard. "
)

// Outages in which no failed query is counted.
var (
	noFailures     = workloads(4, 4, 0)
	hiddenOutage   = noFailures.with(signals{state("outage"): 1, serviceFailing: 1, upstreamUp: 0, stale: 50})
	hiddenUnsynced = noFailures.with(signals{state("unsynced"): 1, serviceFailing: 1, stale: 50})
)

var faults = []fault{
	{"CoreDNS is down", nodeFailures, unavailable + livingOnStale, workloads(1, 1, 30).with(signals{
		state("outage"): 1, upstreamUp: 0, stale: 50,
		`intercept_bypassed_total{reason="upstream_unusable"}`: 10,
	})},
	{"CoreDNS is down in observe mode", nodeFailures, "", signals{state("observing"): 1, upstreamUp: 0, unanswered: 30.2, servfails: 0}},
	{"the forwarder is dead", nodeFailures, "", workloads(4, 3, 20).with(signals{fast: 100})},
	{"stale answers hide an outage", nodeFailures, unavailable + livingOnStale, hiddenOutage},

	{"one name fails", "DNSGuardClientFailures", "failed queries", workloads(4, 1, 2).with(signals{`upstream_failures_total{upstream="a",reason="rcode"}`: 8})},
	{"a health check fails", "DNSGuardUpstreamFailing", "failed health checks", signals{upstreamUp: 0, serviceFailing: 1, bypassed: 100}},
	{"upstream queries time out", "DNSGuardUpstreamFailing", "failed queries", signals{`upstream_failures_total{upstream="a",reason="timeout"}`: 5}},
	{"one DNS pod returns errors", "DNSGuardUpstreamFailing", "failed queries", signals{`upstream_failures_total{upstream="a",reason="rcode"}`: 5, "upstream_successful_retries_total{}": 5}},
	{"responses are slow", "DNSGuardUpstreamFailing", "slow responses", signals{fast: 100}},
	{"answers are stale", "DNSGuardUpstreamFailing", "stale answers", signals{stale: 10}},
	{"responses are spoofed", "DNSGuardUpstreamFailing", "mismatched responses", signals{"upstream_mismatched_responses_total{}": 1}},
	{"misses are reinjected", "DNSGuardUpstreamFailing", "reinjected queries", signals{`intercept_bypassed_total{reason="upstream_unusable"}`: 9}},
	{"load is shed", "DNSGuardOverload", "limit reached", signals{"shed_total{}": 1}},
	{"the listener is flooded", "DNSGuardOverload", "receive buffer full", signals{"socket_drops_total{}": 1}},
	{"the daemon is slow", "DNSGuardOverload", "daemon too slow", signals{`intercept_bypassed_total{reason="daemon_slow"}`: 50, state("slow"): 1, "intercept_active{}": 0}},
	{"scrapes fail", "DNSGuardDown", "unreachable", signals{"up{}": 0}},
	{"not ready", "DNSGuardDown", "not ready", signals{"ready{}": 0, "intercept_active{}": 0}},
	{"interception is off", "DNSGuardNotIntercepting", "inactive", signals{"intercept_active{}": 0}},
	{"the configuration is invalid", "DNSGuardConfigNotApplied", "rejected", signals{"config_valid{}": 0}},
	{"the configuration has changed", "DNSGuardConfigNotApplied", "restart required", signals{"config_restart_required{}": 1}},
	{"the API server is down", "DNSGuardWatchStale", "watch failing", signals{"snapshot_age_seconds{}": 100}},
	{"kube-proxy is stopped", "DNSGuardKubeProxyLags", "stale rules", signals{"guard_recreated_total{}": 1}},
	{"conntrack is full", "DNSGuardConntrack", "table almost full", signals{"conntrack_entries{}": 95}},
	{"the guard fails", "DNSGuardConntrack", "guard errors", signals{"guard_errors_total{}": 1}},
}

const (
	// step is the resolution of scrape phases.
	step = 5 * time.Second
	// onset is 1 s after a scrape with the phase step, which is in turn just after an evaluation.
	onset = 3*time.Minute + step + time.Second
	// lasting is long enough for every alert to fire.
	lasting = 10 * time.Minute
	// aftermath is how long alerts are watched after a fault has ended.
	aftermath = 6 * time.Minute

	everFired = `group without (alertstate, severity, problem, instance) ` +
		`(last_over_time(ALERTS{alertstate="firing"}[1h]))`
)

// phases are offsets of scrapes: the latest and the earliest after onset, and one in between.
var phases = []time.Duration{step, 2 * step, 8 * step}

// A scrapedPod is scraped at phase and then every interval. It has a fault from onset+delay for
// length.
type scrapedPod struct {
	node, pod               string
	interval, phase, length time.Duration
	fault                   signals
	from, until             time.Duration // the pod's lifetime; until is unlimited if 0
	delay                   time.Duration
	period, pause           time.Duration // if set, the fault is inactive for pause at the end of each period
	missEvery               time.Duration // if set, the time between failed scrapes
}

// faultTime returns for how long the fault has been active up to a time.
func (g scrapedPod) faultTime(at time.Duration) time.Duration {
	since := min(max(at-onset-g.delay, 0), g.length)
	if g.period == 0 {
		return since
	}
	active := g.period - g.pause
	fullPeriods := int(since / g.period)
	return time.Duration(fullPeriods)*active + min(since%g.period, active)
}

// series returns promtool's input up to end, at the resolution step.
func (g scrapedPod) series(end time.Duration) (input []object) {
	sick := healthy.with(g.fault, signals{fmt.Sprintf("build_info{node=%q}", g.node): 1})
	for key := range sick {
		name, labels, _ := strings.Cut(key, "{")
		values := slices.Repeat([]string{"_"}, int(end/step)+1) // "_" is a step without a sample
		for at := g.from + g.phase%g.interval; at <= end; at += g.interval {
			values[at/step] = g.sample(key, sick, at)
		}
		if name != "up" {
			name = "dnsguard_" + name
		}
		input = append(input, object{
			"series": fmt.Sprintf(`%s{instance="%s:9453",pod=%q,%s`, name, g.node, cmp.Or(g.pod, g.node), labels),
			"values": strings.Join(values, " "),
		})
	}
	return input
}

// sample returns the value of a series in the scrape at a time, or "stale" if the scrape lacks it.
// sick holds all of the pod's signals during its fault.
func (g scrapedPod) sample(key string, sick signals, at time.Duration) string {
	name, _, _ := strings.Cut(key, "{")
	usual, always := healthy[key]
	counter := strings.HasSuffix(name, "_total") || strings.HasPrefix(name, "query_duration")

	deleted := g.until > 0 && at >= g.until
	faulty := g.faultTime(at+time.Nanosecond) > g.faultTime(at)
	unreachable := faulty && sick["up{}"] == 0
	dropped := g.missEvery > 0 && at%g.missEvery < g.interval
	missed := unreachable || dropped

	switch {
	case deleted, missed && name != "up":
		return "stale"
	case missed:
		return "0"
	case counter: // Two growing terms, since a rounding error downwards would be a counter reset.
		return fmt.Sprint(usual*(at-g.faultTime(at)).Seconds() + sick[key]*g.faultTime(at).Seconds())
	case faulty, name == "build_info":
		return fmt.Sprint(sick[key])
	case always:
		return fmt.Sprint(usual)
	default:
		return "stale"
	}
}

// fleet returns a node for each phase.
func fleet(s signals, interval, length time.Duration) (all []scrapedPod) {
	for i, phase := range phases {
		all = append(all, scrapedPod{
			node:     fmt.Sprint("n", i),
			interval: interval,
			phase:    phase,
			length:   length,
			fault:    s,
		})
	}
	return all
}

// scenario returns a promtool test in which exactly the given alerts fire: within deadline after
// onset, and no others until well after the fault.
func scenario(name string, targets []scrapedPod, deadline time.Duration, alerts ...string) object {
	var input []object
	end := onset + targets[0].length + aftermath
	if len(alerts) > 0 {
		end += aftermath // until a page no longer suppresses warnings
	}
	for _, g := range targets {
		input = append(input, g.series(end)...)
	}
	return object{
		"name": name, "interval": step.String(), "input_series": input,
		"promql_expr_test": []object{expect(everFired, onset+deadline, alerts), expect(everFired, end, alerts)},
	}
}

// withText adds to a scenario the annotations of its only alert, a minute before a lasting fault
// ends. An empty summary stands for the rule's own, which then must be free of templates.
func withText(test object, r rule, labels map[string]string, summary, description string) object {
	labels["severity"] = r.Labels["severity"]
	test["alert_rule_test"] = []object{{
		"alertname": r.Alert, "eval_time": (onset + lasting - time.Minute).String(),
		"exp_alerts": []object{{"exp_labels": labels, "exp_annotations": object{
			"summary":     cmp.Or(summary, r.Annotations["summary"]),
			"description": description,
			"runbook_url": r.Annotations["runbook_url"],
		}}},
	}}
	return test
}

// promtoolEach runs each scenario as a subtest, because promtool does not name the one that failed.
func promtoolEach(t *testing.T, scenarios ...object) {
	t.Helper()
	for _, s := range scenarios {
		t.Run(s["name"].(string), func(t *testing.T) { promtool(t, s) })
	}
}

func alertRule(t *testing.T, name string) rule {
	t.Helper()
	all := rules(t)
	i := slices.IndexFunc(all, func(r rule) bool { return r.Alert == name })
	if i < 0 {
		t.Fatalf("there is no alert %s", name)
	}
	return all[i]
}

func named(alert string) string { return fmt.Sprintf("{alertname=%q}", alert) }

func onNode(node string) string { return fmt.Sprintf("{alertname=%q,node=%q}", nodeFailures, node) }

// Every alert, and every cause of a warning, must have a fault that raises it.
func TestFaultsCoverRules(t *testing.T) {
	alerts := 0
	for _, r := range rules(t) {
		covered := true
		switch {
		case r.Alert == clusterFailures, r.Alert == "DNSGuardAbsent": // see TestPages and TestAbsent
			alerts++
		case r.Alert != "":
			alerts++
			covered = slices.ContainsFunc(faults, func(f fault) bool { return f.alert == r.Alert })
		case r.Labels["cause"] != "":
			covered = slices.ContainsFunc(faults, func(f fault) bool {
				return f.cause == r.Labels["cause"] && alertRule(t, f.alert).problem() == r.Labels["problem"]
			})
		}
		if !covered {
			t.Errorf("no fault raises %s %v", r.Alert, r.Labels)
		}
	}
	if alerts > 12 {
		t.Errorf("%d alerts, want at most 12: merge some", alerts)
	}
}

// problem returns the problem that a warning reports.
func (r rule) problem() string {
	_, rest, _ := strings.Cut(r.Expr, `{problem="`)
	name, _, _ := strings.Cut(rest, `"`)
	return name
}

// A failure that lasts is one page in time, and a burst is none.
func TestPages(t *testing.T) {
	t.Parallel()
	// At 60 s, only the fourth scrape tells a lasting failure from one of 2 minutes. It can come
	// 4 minutes after the onset, and the next evaluation 30 s later.
	deadlines := map[time.Duration]time.Duration{30 * time.Second: 4 * time.Minute, time.Minute: 4*time.Minute + 30*time.Second}
	for _, f := range faults {
		if f.alert != nodeFailures {
			continue
		}
		t.Run(f.name, func(t *testing.T) {
			t.Parallel()
			var tests []object
			for interval, deadline := range deadlines {
				for _, length := range []time.Duration{32 * time.Second, 75 * time.Second, 2 * time.Minute, lasting} {
					name, nodes := fmt.Sprintf("for %v, scraped every %v", length, interval), fleet(f.signals, interval, length)
					cluster := scenario(name+", all nodes", nodes, deadline)
					if length == lasting {
						cluster = withText(scenario(name+", all nodes", nodes, deadline, named(clusterFailures)),
							alertRule(t, clusterFailures), map[string]string{}, "DNS is failing on 3 nodes.", f.cause+"Most affected: n0, n1, n2.")
					}
					tests = append(tests, cluster)
					for _, g := range nodes {
						var want []string
						if length == lasting {
							want = []string{onNode(g.node)}
						}
						tests = append(tests, scenario(name+", only "+g.node, []scrapedPod{g}, deadline, want...))
					}
				}
			}
			promtool(t, tests...)
		})
	}
}

// steady expects one page, without a break from deadline to the end of the first target's fault. It
// must end within 4 minutes of the last recovery.
func steady(name string, deadline time.Duration, alert string, targets ...scrapedPod) object {
	const firing = `group by (alertname, node) (ALERTS{alertstate="firing"})`
	test := scenario(name, targets, deadline, alert)
	checks := test["promql_expr_test"].([]object)
	for at := deadline; at < targets[0].delay+targets[0].length; at += 30 * time.Second {
		checks = append(checks, expect(firing, onset+at, []string{alert}))
	}
	var recovery time.Duration
	for _, g := range targets {
		recovery = max(recovery, g.delay+g.length)
	}
	test["promql_expr_test"] = append(checks, expect(firing, onset+recovery+4*time.Minute, nil))
	return test
}

// A page neither waits nor resolves because of a short event, on its own node or another.
func TestPagesAreSteady(t *testing.T) {
	t.Parallel()
	const interval, page = 30 * time.Second, 4 * time.Minute
	node := func(name string, delay, length time.Duration) scrapedPod {
		return scrapedPod{node: name, interval: interval, phase: step, delay: delay, length: length, fault: faults[1].signals}
	}
	broken := node("a", 0, lasting)
	missing, pausing := broken, broken
	missing.missEvery = 3 * time.Minute
	pausing.period, pausing.pause = 3*time.Minute, interval
	missingToo := missing
	missingToo.node = "b"
	var inTurn []scrapedPod
	for i := range 10 {
		inTurn = append(inTurn, node(fmt.Sprint("n", i), time.Duration(i)*interval, time.Minute))
	}
	promtoolEach(t,
		steady("another node fails briefly after the page", page, onNode("a"), broken, node("b", 5*time.Minute, interval)),
		steady("another node fails for 2 minutes after the page", page, onNode("a"), broken, node("b", 5*time.Minute, 2*time.Minute)),
		steady("another node fails briefly as the page is due", page, onNode("a"), broken, node("b", 3*time.Minute, interval)),
		steady("two nodes fail briefly before one breaks", 150*time.Second+page, onNode("a"),
			node("a", 150*time.Second, lasting), node("b", 0, interval), node("c", 0, interval)),
		steady("an outage reaches the second node later", page, named(clusterFailures), broken, node("b", 90*time.Second, lasting)),
		steady("a node misses scrapes", page+interval, onNode("a"), missing),
		steady("all nodes miss scrapes", page+interval, named(clusterFailures), missing, missingToo),
		steady("the failure pauses", page+interval, onNode("a"), pausing),
		scenario("nodes fail briefly in turn", inTurn, page),
		scenario("a second node breaks after the page", []scrapedPod{broken, node("b", 5*time.Minute, 5*time.Minute)},
			5*time.Minute+page, onNode("a"), named(clusterFailures)),
	)
}

// An outage is one page, in time and without a break, even if no failed query is counted.
func TestHiddenOutages(t *testing.T) {
	t.Parallel()
	const interval, page = 30 * time.Second, 4 * time.Minute
	cluster := named(clusterFailures)
	// only returns a node whose daemon takes 30 s to detect the fault, and is then scraped as late
	// as possible.
	only := func(s signals) []scrapedPod {
		return []scrapedPod{{node: "a", interval: interval, phase: step, delay: interval, length: lasting, fault: s}}
	}
	described := func(name string, s signals, description string) object {
		return withText(steady(name, page, onNode("a"), only(s)...), alertRule(t, nodeFailures),
			map[string]string{"node": "a", "instance": "a:9453"},
			"DNS is failing on a.", description+"Names that are not cached may fail.")
	}
	// restarted replaces the pod of that node some time after onset, and no pod is scraped for gap.
	restarted := func(before, after signals, at, gap time.Duration) []scrapedPod {
		old := only(before)[0]
		old.until = (onset + at).Truncate(interval)
		next := only(noFailures.with(after, signals{"ready{}": 0}))[0]
		next.pod = "next"
		next.from = old.until + gap
		return []scrapedPod{old, next}
	}
	waiting := signals{state("waiting"): 1, upstreamUp: 0}
	booting := noFailures.with(waiting, signals{"ready{}": 0, servfails: 1}) // the host asks for cluster names
	late := only(hiddenOutage)[0]
	late.node = "b"
	late.delay += 90 * time.Second

	promtoolEach(t,
		described("CoreDNS is down", hiddenOutage, unavailable+livingOnStale),
		described("CoreDNS is unsynced", hiddenUnsynced, notSynced+livingOnStale),
		described("an eBPF dataplane rejects queries at the socket", hiddenOutage.with(signals{stale: 0}), unavailable),
		described("the cache is off", noFailures.with(signals{state("off"): 1, serviceFailing: 1}), unavailable),
		steady("external names go direct", page, onNode("a"),
			only(hiddenOutage.with(signals{`upstream_up{upstream="192.0.2.53:53",transport="udp"}`: 1}))...),
		steady("two hours without the API server", page, cluster,
			fleet(hiddenUnsynced.with(signals{"snapshot_age_seconds{}": 100}), time.Minute, 2*time.Hour)...),
		steady("scraped every 15s", page, cluster, fleet(hiddenOutage, 15*time.Second, lasting)...),
		steady("the second node detects it later", page, cluster, append(only(hiddenOutage), late)...),
		scenario("CoreDNS is unsynced for 2 minutes", fleet(hiddenUnsynced, time.Minute, 2*time.Minute), page),

		steady("a restart before the page", page, onNode("a"), restarted(hiddenOutage, waiting, 2*time.Minute, 0)...),
		steady("a restart after the page", page, onNode("a"),
			restarted(hiddenOutage, waiting, 5*time.Minute, time.Minute)...),
		steady("a restart while CoreDNS is unsynced", page, onNode("a"),
			restarted(hiddenUnsynced, signals{state("waiting"): 1}, 5*time.Minute, time.Minute)...),
		steady("a restart with the cache off", page, onNode("a"),
			restarted(hiddenOutage, signals{state("off"): 1, upstreamUp: 0}, 5*time.Minute, time.Minute)...),
		scenario("a restart on a node that cannot reach kube-dns", restarted(nil, waiting, time.Minute, 0),
			lasting, named("DNSGuardDown")),
		scenario("a start on a cut-off node without pods", only(booting), lasting, named("DNSGuardDown")),
		scenario("a start on a cut-off node with pods", only(booting.with(signals{bypassed: 100})), lasting, named("DNSGuardDown")),
		scenario("the pod network is 5 minutes late", fleet(booting, time.Minute, 5*time.Minute), lasting, named("DNSGuardDown")),
		scenario("pods are answered after the restart",
			restarted(hiddenOutage, waiting.with(signals{bypassed: 100}), 2*time.Minute, 0),
			lasting, named("DNSGuardDown")),
	)
}

// A problem that lasts is one warning that names its nodes, and a burst is none.
func TestWarnings(t *testing.T) {
	t.Parallel()
	const deadline = 9 * time.Minute
	for _, f := range faults {
		if f.alert == nodeFailures {
			continue
		}
		t.Run(f.name, func(t *testing.T) {
			t.Parallel()
			r := alertRule(t, f.alert)
			want, labels, summary := named(f.alert), map[string]string{"problem": r.problem()}, ""
			if f.alert == "DNSGuardClientFailures" {
				want, summary = `{alertname="DNSGuardClientFailures",namespace="shop",workload="app0"}`, "DNS queries of shop/app0 fail."
				labels["namespace"], labels["workload"] = "shop", "app0"
			}
			// Warnings persist per node, so one run checks all bursts.
			var bursts []scrapedPod
			for _, interval := range []time.Duration{30 * time.Second, time.Minute} {
				for _, length := range []time.Duration{2 * time.Minute, 32 * time.Second} {
					for _, g := range fleet(f.signals, interval, length) {
						g.node = fmt.Sprint("n", len(bursts))
						bursts = append(bursts, g)
					}
				}
			}
			promtool(t,
				scenario("bursts", bursts, 0),
				withText(scenario("one node", fleet(f.signals, 30*time.Second, lasting)[:1], deadline, want),
					r, labels, summary, fmt.Sprintf("On 1 node: n0 (%s).", f.cause)),
				withText(scenario("all nodes", fleet(f.signals, time.Minute, lasting), deadline, want),
					r, labels, summary, fmt.Sprintf("On 3 nodes, including n0 (%[1]s), n1 (%[1]s), n2 (%[1]s).", f.cause)),
			)
		})
	}
}

func TestAbsent(t *testing.T) {
	t.Parallel()
	down := signals{"up{}": 0}
	without := func(test object) object { // as if the targets had been removed
		test["input_series"] = slices.DeleteFunc(test["input_series"].([]object), func(o object) bool { return strings.HasPrefix(o["series"].(string), "up{") })
		return test
	}
	for _, interval := range []time.Duration{30 * time.Second, time.Minute} {
		promtool(t,
			without(scenario("burst", fleet(down, interval, 2*time.Minute), 0)),
			without(scenario("lasting", fleet(down, interval, lasting), 7*time.Minute, named("DNSGuardAbsent"))),
		)
	}
}

func TestAlertScenarios(t *testing.T) {
	t.Parallel()
	const interval, page, warning = 30 * time.Second, 4 * time.Minute, 9 * time.Minute
	outage := faults[0].signals
	node := func(name string, s signals, length time.Duration) scrapedPod {
		return scrapedPod{node: name, interval: interval, phase: step, length: length, fault: s}
	}
	one := func(s signals) []scrapedPod { return []scrapedPod{node("a", s, lasting)} }
	client := func(i int) string {
		return fmt.Sprintf(`{alertname="DNSGuardClientFailures",namespace="shop",workload="app%d"}`, i)
	}
	// moved replaces the pod at a time, and both pods are scraped for overlap.
	moved := func(g scrapedPod, at, overlap time.Duration) []scrapedPod {
		next := g
		g.until, next.pod, next.from = at+overlap, "canary", at
		return []scrapedPod{g, next}
	}
	// idleExcept stops all but the first n workloads.
	idleExcept := func(n int) signals {
		idle := workloads(4, 4, 0)
		for key := range idle {
			idle[key] = 0
		}
		for key := range workloads(n, n, 0) {
			delete(idle, key)
		}
		return idle
	}
	crashLoop := node("a", faults[1].signals, 2*lasting)
	crashLoop.period, crashLoop.pause = 3*time.Minute, 90*time.Second
	oneName := workloads(1, 1, 2).with(signals{upstreamUp: 0})
	promtoolEach(t,
		withText(scenario("one broken node among healthy ones", append(one(outage), node("b", nil, 0), node("c", nil, 0)), page, onNode("a")),
			alertRule(t, nodeFailures), map[string]string{"node": "a", "instance": "a:9453"},
			"DNS is failing on a.", unavailable+livingOnStale+"30.0 queries per second get an error or no response."),
		scenario("one node recovers last", append(one(outage), node("b", outage, 4*time.Minute)), page, named(clusterFailures)),
		scenario("a quiet node sees only failed health checks in an outage",
			append(fleet(outage, interval, lasting), node("quiet", signals{upstreamUp: 0, servfails: 0}, lasting)), page, named(clusterFailures)),
		scenario("one name fails for both workloads of a quiet node", one(workloads(2, 2, 2).with(idleExcept(2))), warning, client(0), client(1)),
		scenario("the only client of a node retries one name in a loop", one(workloads(1, 1, 40).with(idleExcept(1))), warning, client(0)),
		scenario("a workload fails for 5 minutes", []scrapedPod{node("a", workloads(4, 1, 2), 5*time.Minute)}, 5*time.Minute, client(0)),
		scenario("many workloads recover at different times",
			[]scrapedPod{node("a", workloads(20, 3, 2), 8*time.Minute), node("b", workloads(20, 6, 2), 5*time.Minute)},
			5*time.Minute, named("DNSGuardClientFailures")),
		scenario("half of the workloads fail", one(workloads(6, 3, 2)), warning, client(0), client(1), client(2)),
		withText(scenario("many workloads fail", fleet(workloads(20, 6, 2), interval, lasting)[:1], warning, named("DNSGuardClientFailures")),
			alertRule(t, "DNSGuardClientFailures"), map[string]string{"problem": "workload"},
			"DNS queries of many workloads fail.", "On 1 node: n0 (failed queries)."),
		scenario("one name fails on a node that is cut off", one(oneName.with(signals{state("node_cut_off"): 1, "ready{}": 0})),
			warning, client(0), named("DNSGuardDown")),
		scenario("the same in observe mode", one(oneName.with(signals{state("observing"): 1, bypassed: 100})),
			warning, client(0), named("DNSGuardUpstreamFailing")),
		scenario("CoreDNS is down half of the time", []scrapedPod{crashLoop}, 12*time.Minute, named("DNSGuardUpstreamFailing")),
		scenario("NXDOMAIN is not a failure", one(signals{
			`responses_total{source="upstream",rcode="NXDOMAIN"}`:                         30,
			`workload_responses_total{rcode="NXDOMAIN",namespace="shop",workload="app0"}`: 30,
		}), warning),
		scenario("a failing node moves to another release", moved(node("a", outage, lasting), 4*time.Minute, time.Minute), page, onNode("a")),
		scenario("a pod is replaced at the end of a burst", moved(node("a", faults[2].signals, 2*time.Minute), 5*time.Minute+interval, 0), page),
		scenario("the next pod does not start either", moved(node("a", signals{"up{}": 0}, 30*time.Minute), 4*time.Minute, 0),
			warning, named("DNSGuardDown")),
	)
}

package check

import (
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

func seconds(s float64) time.Duration { return time.Duration(s * float64(time.Second)) }

func window(s State, from, to float64) Window {
	return Window{State: s, From: seconds(from), To: seconds(to)}
}

func (w Window) of(subject string) Window {
	w.Subject = subject
	return w
}

// At 100 s one name changes from old to current, and another is created.
var (
	old      = Result{Answer: "10.0.0.1"}
	current  = Result{Answer: "10.0.1.1"}
	timeout  = Result{Failure: "timeout", Took: 3 * time.Second}
	nxdomain = Result{Answer: NXDomain}
	servfail = Result{Failure: "SERVFAIL"}
)

func (r Result) after(s float64) Result {
	r.Took = seconds(s)
	return r
}

func (r Result) dialed(s float64) Result {
	r.Dialed = seconds(s)
	return r
}

func lookup(at float64, guarded, control Result, options ...func(*Lookup)) Lookup {
	l := Lookup{
		Client:  Client{Kind: "udp"},
		Pod:     "web",
		Name:    Name{Kind: "service", FQDN: "db.svc."},
		At:      seconds(at),
		Guarded: guarded,
		Control: control,
	}
	for _, option := range options {
		option(&l)
	}
	return l
}

func onHost(l *Lookup)       { l.Client.Host = true }
func viaLinkLocal(l *Lookup) { l.Client.LinkLocal = true }
func keepsSocket(l *Lookup)  { l.Client.Pinned = true }
func searches(l *Lookup)     { l.Client.Search = true }
func optedOut(l *Lookup)     { l.Client.OptedOut = true }
func created(l *Lookup)      { l.Name.FQDN = "new.svc." }
func clusterIP(l *Lookup)    { l.Name.ClusterIP = true }
func large(l *Lookup)        { l.Name.Large = true }

func connected(l *Lookup) {
	l.Client.TCP = true
	l.Client.Pinned = true
}

func outside(l *Lookup) {
	l.Name.External = true
	l.Name.TTL = 5 * time.Second
}

// rates returns lookups of which dnsguard loses some and the control others.
func rates(lost, won int) []Lookup {
	losses := slices.Repeat([]Lookup{lookup(15, timeout, old)}, lost)
	wins := slices.Repeat([]Lookup{lookup(15, old, timeout)}, won)
	return append(losses, wins...)
}

type (
	windows = []Window
	lookups = []Lookup
)

func history(w windows, l lookups) *History {
	change := Version{From: seconds(100), Answer: current.Answer}
	return &History{
		Windows: w,
		Lookups: l,
		Versions: map[string][]Version{
			"db.svc.":  {{Answer: old.Answer}, change},
			"new.svc.": {{Answer: NXDomain}, change},
		},
	}
}

const excused = Rule("excused")

// verdict concatenates the rules that a history violates, and excused if it needs an exception.
func verdict(h *History) (v Rule) {
	for _, f := range Check(h).Findings {
		if f.Exception == "" {
			v += f.Rule
		} else if v != excused {
			v += excused
		}
	}
	return v
}

func TestCheck(t *testing.T) {
	hung, outage, cutOff := window(Hung, 10, 40), window(Outage, 10, 40), window(CutOff, 10, 40)
	starved := window(Starved, 110, 140)
	resolved, failed := lookup(5, old, old), lookup(39, servfail, servfail, outside)
	dnsHung, inFlight := window(CoreDNSHung, 10, 40), lookup(9.99, timeout, timeout, outside)
	for _, tt := range []struct {
		name    string
		windows windows
		lookups lookups
		want    Rule // that is violated, or another verdict
	}{
		{"same result", nil, lookups{resolved}, ""},
		{"both fail", nil, lookups{lookup(5, timeout, timeout)}, ""},
		{"lost", nil, lookups{lookup(5, timeout, old)}, NeverWorse},
		{"false NXDOMAIN", nil, lookups{lookup(5, nxdomain, old)}, NeverWorse + TrueAnswers},
		{"NXDOMAIN for SERVFAIL", windows{window(ResolverDown, 1, 9)}, lookups{lookup(5, nxdomain, servfail, outside)}, TrueAnswers},
		{"a retry meets a failure", windows{window(Killed, 5, 15), window(ResolverDown, 9, 15)}, lookups{lookup(5, nxdomain.after(5), old, outside, searches)}, excused},
		{"a failure does not excuse the retry", windows{window(ResolverDown, 9, 15)}, lookups{lookup(5, nxdomain.after(5), old, outside, searches)}, NeverWorse + excused},
		{"libc hides a failure", windows{window(ResolverDown, 1, 9)}, lookups{lookup(5, nxdomain, servfail, outside, searches)}, excused},
		{"just created", nil, lookups{lookup(102, nxdomain, current, created)}, ""},
		{"denied after its creation", windows{window(WatchFailed, 90, 200)}, lookups{lookup(103, nxdomain, current, created)}, NeverWorse + Fresh},
		{"created during a stall", windows{window(WatchStalled, 90, 200)}, lookups{lookup(103, nxdomain, current, created)}, excused},
		{"a little later", nil, lookups{lookup(5, old.after(0.54), old.after(0.05))}, ""},
		{"noticeably later", nil, lookups{lookup(5, old.after(0.56), old.after(0.05))}, NeverWorse},
		{"both slow on a busy machine", nil, lookups{lookup(5, old.after(0.8), old.after(0.2))}, excused},
		{"lost on a busy machine", nil, lookups{lookup(5, timeout, old.after(0.2))}, NeverWorse},
		{"lost during an upgrade", windows{window(Down, 5, 9)}, lookups{lookup(5, timeout, old)}, NeverWorse},

		{"lost in a stall", windows{window(Stall, 5.1, 6)}, lookups{lookup(5, timeout, old)}, excused},
		{"wrong in a stall", windows{window(Stall, 5, 6)}, lookups{lookup(5, current, old)}, excused + TrueAnswers},
		{"never allowed, in a stall", windows{window(Stall, 5, 6), {Denied, "web", -Forever, Forever}}, lookups{lookup(5, old, timeout)}, Policies},
		{"lost before a stall", windows{window(Stall, 7, 8)}, lookups{lookup(5, timeout, old)}, NeverWorse},
		{"lost in a transition", windows{window(Transition, 5.01, 5.02)}, lookups{lookup(5, timeout, old)}, excused},
		{"control is repaired first", windows{window(Transition, 5.9, 6.1)}, lookups{lookup(5, servfail, old.after(1))}, excused},
		{"lost before a transition", windows{window(Transition, 6, 7)}, lookups{lookup(5, timeout, old)}, NeverWorse},

		{"in flight at a hang", windows{hung}, lookups{lookup(9.99, timeout, old)}, excused},
		{"within the bound", windows{hung}, lookups{lookup(11, timeout, old)}, excused},
		{"beyond the bound", windows{hung}, lookups{lookup(11.3, timeout, old)}, NeverWorse},
		{"lost before a hang", windows{hung}, lookups{lookup(9, timeout, old)}, NeverWorse},
		{"the host needs the device", windows{window(DeviceDeleted, 5, 5)}, lookups{lookup(5.5, timeout, old, onHost)}, excused},
		{"a pod's UDP does not", windows{window(DeviceDeleted, 5, 5)}, lookups{lookup(5.5, timeout, old)}, NeverWorse},
		{"nobody restores the rules", windows{hung, window(RulesFlushed, 12, 12)}, lookups{lookup(30, timeout, old, viaLinkLocal)}, excused},
		{"no CPU to restore the rules", windows{starved, window(RulesFlushed, 112, 112)}, lookups{lookup(120, timeout, current, viaLinkLocal)}, excused},
		{"too slow even without CPU", windows{starved, window(RulesFlushed, 112, 112)}, lookups{lookup(126, timeout, current, viaLinkLocal)}, NeverWorse},
		{"the rules had been restored", windows{hung, window(RulesFlushed, 1, 1)}, lookups{lookup(30, timeout, old, viaLinkLocal)}, NeverWorse},
		{"control waits for a recovery", windows{outage}, lookups{lookup(38, servfail, old.after(2), onHost)}, excused},
		{"a pod's UDP is reinjected", windows{outage}, lookups{lookup(38, servfail, old.after(2))}, NeverWorse},
		{"cut off, TCP", windows{cutOff}, lookups{lookup(11, timeout, old, connected)}, excused},
		{"cut off, UDP", windows{cutOff}, lookups{lookup(11, timeout, old)}, NeverWorse},
		{"cut off, new name", windows{cutOff}, lookups{lookup(11, old.after(1), old)}, NeverWorse},
		{"cut off, new ClusterIP", windows{cutOff}, lookups{lookup(11, old.after(1.2), old, clusterIP)}, excused},
		{"cut off, stale answer", windows{cutOff}, lookups{resolved, lookup(11, old.after(1.2), old)}, excused},
		{"cut off, beyond the stale timer", windows{cutOff}, lookups{resolved, lookup(11, old.after(2), old)}, NeverWorse},
		{"cut off, search list", windows{cutOff}, lookups{lookup(11, old.after(1.2), old, searches)}, excused},
		{"partly cut off", windows{window(PartlyCutOff, 10, 40)}, lookups{lookup(19, timeout, old, connected)}, excused},
		{"partly cut off for longer", windows{window(PartlyCutOff, 10, 40)}, lookups{lookup(21, timeout, old, connected)}, NeverWorse},
		{"partly cut off after an outage", windows{outage, window(PartlyCutOff, 10, 90)}, lookups{lookup(49, timeout, old, connected)}, excused},
		{"long after that outage", windows{outage, window(PartlyCutOff, 10, 90)}, lookups{lookup(51, timeout, old, connected)}, NeverWorse},
		{"delayed into an outage", windows{outage, window(CutOff, 9, 40)}, lookups{lookup(9.7, timeout, old)}, excused},
		{"lost before that outage", windows{outage, window(CutOff, 8, 40)}, lookups{lookup(8.5, timeout, old)}, NeverWorse},
		{"no conntrack entry", windows{window(ConntrackFull, 10, 40)}, lookups{lookup(30, timeout, old, keepsSocket)}, excused},
		{"SERVFAIL cached twice", windows{window(ResolverDown, 10, 40)}, lookups{failed, lookup(48, servfail, old, outside)}, excused},
		{"CoreDNS's last attempt failed late", windows{window(ResolverDown, 10, 40)}, lookups{lookup(46.5, servfail, old, outside)}, excused},
		{"SERVFAIL for a new name", windows{window(ResolverDown, 10, 40)}, lookups{lookup(48, servfail, old, outside)}, NeverWorse},
		{"SERVFAIL cached for longer", windows{window(ResolverDown, 10, 40)}, lookups{failed, lookup(51, servfail, old, outside)}, NeverWorse},
		{"SERVFAIL after CoreDNS's hang", windows{dnsHung}, lookups{inFlight, lookup(44, servfail, old, outside)}, excused},
		{"libc hides that SERVFAIL", windows{dnsHung}, lookups{inFlight, lookup(44, nxdomain, old, outside, searches)}, excused},
		{"libc fails after that SERVFAIL", windows{dnsHung}, lookups{inFlight, lookup(44, timeout, old, outside, searches)}, excused},
		{"libc is late after that SERVFAIL", windows{dnsHung}, lookups{inFlight, lookup(44, old.after(2.5), old, outside, searches)}, excused},
		{"that SERVFAIL has expired", windows{dnsHung}, lookups{inFlight, lookup(46, servfail, old, outside)}, NeverWorse},
		{"lost after CoreDNS's hang", windows{dnsHung}, lookups{inFlight, lookup(44, timeout, old, outside)}, NeverWorse},
		{"not in flight at CoreDNS's hang", windows{dnsHung}, lookups{failed, lookup(44, servfail, old, outside)}, NeverWorse},
		{"a short hang of CoreDNS", windows{window(CoreDNSHung, 10, 13)}, lookups{inFlight, lookup(14, servfail, old, outside)}, NeverWorse},
		{"in flight at an earlier hang", windows{window(CoreDNSHung, 10, 20), window(CoreDNSHung, 30, 40)}, lookups{inFlight, lookup(44, servfail, old, outside)}, NeverWorse},
		{"a stale answer should hide it", windows{dnsHung}, lookups{lookup(5, old, old, outside), inFlight, lookup(44, servfail, old, outside)}, NeverWorse},
		{"a restart lost the stale answer", windows{dnsHung, window(Down, 41, 42)}, lookups{lookup(5, old, old, outside), inFlight, lookup(44, servfail, old, outside)}, excused},
		{"libc gets a false address", windows{dnsHung}, lookups{inFlight, lookup(44, current, old, outside, searches)}, NeverWorse + TrueAnswers},
		{"the control outlasts an outage", windows{outage}, lookups{lookup(35, timeout, old.after(8), searches)}, excused},
		{"it ended during both lookups", windows{outage}, lookups{lookup(38, timeout, old.after(8), searches)}, NeverWorse},
		{"fetched twice", windows{window(TCPBlocked, 10, 40)}, lookups{lookup(20, old.after(0.9), old, onHost, large)}, excused},
		{"fetched too slowly", windows{window(TCPBlocked, 10, 40)}, lookups{lookup(20, old.after(1.5), old, onHost, large)}, NeverWorse},
		{"long after a recovery", windows{outage}, lookups{lookup(43, servfail, old)}, NeverWorse},

		{"unlucky", windows{window(Lossy, 10, 40)}, rates(30, 20), excused},
		{"higher loss rate", windows{window(Lossy, 10, 40)}, rates(60, 20), excused + SameRate},
		{"only external names are random", windows{window(ResolverDown, 10, 40)}, rates(1, 1), NeverWorse},

		{"reset once", windows{hung}, lookups{lookup(5, old, old, connected), lookup(12, old.dialed(11), old, connected)}, excused},
		{"reset by a harmless fault", windows{window(Fault, 10, 40)}, lookups{lookup(5, old, old, connected), lookup(12, old.dialed(11), old, connected)}, ResetOnce},
		{"reset on both nodes", nil, lookups{lookup(5, old, old, connected), lookup(12, old.dialed(11), old.dialed(11), connected)}, ""},
		{"reset twice", windows{hung}, lookups{lookup(12, old.dialed(11), old, connected), lookup(14, old.dialed(13), old, connected)}, ResetOnce},

		{"another name's address", windows{hung}, lookups{lookup(10, Result{Answer: "10.9.9.1"}, timeout)}, TrueAnswers},
		{"a future address", nil, lookups{lookup(5, current, timeout)}, TrueAnswers},

		{"just changed", nil, lookups{lookup(102, old, current)}, ""},
		{"outdated", nil, lookups{lookup(103, old, current)}, Fresh},
		{"within an external TTL", nil, lookups{lookup(106, old, current, outside)}, ""},
		{"no CPU to refresh it", windows{starved}, lookups{lookup(111, old.after(1.5), current)}, excused},
		{"stale instead of a pause", windows{starved}, lookups{lookup(113, old, current)}, Fresh},
		{"stale in an outage", windows{window(Outage, 90, 200)}, lookups{lookup(150, old, timeout)}, excused},
		{"stale after an outage", windows{window(Outage, 90, 140)}, lookups{lookup(150, old, current)}, Fresh},
		{"unreported change", windows{window(WatchStalled, 90, 200)}, lookups{lookup(129, old, current)}, excused},
		{"outdated after the stall", windows{window(WatchStalled, 90, 110)}, lookups{lookup(113, old, current)}, Fresh},
		{"unreported change, expired", windows{window(WatchStalled, 90, 200)}, lookups{lookup(131, old, current)}, Fresh},

		{"never allowed", windows{outage, {Denied, "web", -Forever, Forever}}, lookups{lookup(15, old, timeout)}, Policies},
		{"another pod is denied", windows{{Denied, "db", -Forever, Forever}}, lookups{resolved}, ""},
		{"within a lease", windows{window(Denied, 10, 90).of("web")}, lookups{lookup(39, old, timeout)}, ""},
		{"after a lease", windows{window(Denied, 10, 90).of("web")}, lookups{lookup(41, old, timeout)}, Policies},
		{"no revocation in an outage", windows{outage, window(Denied, 10, 90).of("web")}, lookups{lookup(41, old, timeout)}, excused},

		{"off", windows{outage, window(SwitchedOff, 6, 90)}, lookups{resolved, lookup(15, timeout, timeout)}, excused},
		{"switch not seen", windows{outage, window(WatchStalled, 5, 14), window(SwitchedOff, 6, 90)}, lookups{lookup(15, old, timeout)}, excused},
		{"switch seen by now", windows{outage, window(WatchStalled, 5, 12), window(SwitchedOff, 6, 90)}, lookups{lookup(15, old, timeout)}, StaysOff},
		{"answers while off", windows{outage, window(SwitchedOff, 6, 90)}, lookups{lookup(15, old, timeout)}, StaysOff},

		{"served in an outage", windows{outage}, lookups{resolved, lookup(15, old, timeout)}, ""},
		{"lost in an outage", windows{outage}, lookups{resolved, lookup(15, timeout, timeout)}, SurvivesOutage},
		{"changed in an outage", windows{window(Outage, 90, 200)}, lookups{resolved, lookup(150, timeout, timeout)}, ""},
		{"a ClusterIP has changed", windows{window(Outage, 90, 200)}, lookups{resolved, lookup(150, timeout, timeout, clusterIP)}, SurvivesOutage},
		{"resolved by another client", windows{outage}, lookups{resolved, lookup(15, timeout, timeout, onHost)}, ""},
		{"restarted since", windows{outage, window(Down, 6, 7)}, lookups{resolved, lookup(15, timeout, timeout)}, excused},
		{"changed since", windows{window(Outage, 90, 200)}, lookups{resolved, lookup(150, timeout, timeout)}, ""},
		{"change reported late", windows{window(WatchStalled, 90, 120), window(Outage, 130, 140)}, lookups{lookup(110, current, current), lookup(135, timeout, timeout)}, excused},
		{"resolved after the report", windows{window(WatchStalled, 90, 120), window(Outage, 130, 140)}, lookups{lookup(125, current, current), lookup(135, timeout, timeout)}, SurvivesOutage},
		{"never resumed", windows{hung, window(Outage, 60, 70)}, lookups{lookup(50, old, old), lookup(61, timeout, timeout)}, SurvivesOutage},
		{"resolved past dnsguard", windows{hung, window(Outage, 60, 70)}, lookups{lookup(50, old.dialed(11), old, connected), lookup(61, timeout.dialed(61), timeout, connected)}, ""},
		{"connected to kube-dns", windows{hung, window(Outage, 60, 70)}, lookups{lookup(50, old.dialed(11), old, connected), lookup(61, timeout.dialed(11), timeout, connected)}, ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			if got := verdict(history(tt.windows, tt.lookups)); got != tt.want {
				t.Errorf("got %q, want %q", got, tt.want)
			}
		})
	}
}

// A connection that was opened during a bypass ends with its CoreDNS pod, as the control's does.
// The twins do not notice that in the same lookup if it falls between the exits of their pods.
func TestResetInRollout(t *testing.T) {
	const served, bypassed = 1, 11
	w := windows{window(CutOff, 10, 12), window(Lameduck, 30, 35), window(Lameduck, 30.2, 35.2)}
	for _, tt := range []struct {
		name     string
		windows  windows
		dials    []float64
		violates bool
	}{
		{"at the exit", w, []float64{bypassed, 35.1}, false},
		{"before the exit", w, []float64{bypassed, 34}, true},
		{"long after the exit", w, []float64{bypassed, 36}, true},
		{"connected to dnsguard", w, []float64{served, 35.1}, true},
		{"twice in a bypass", append(windows{window(Down, 10, 90)}, w[1:]...), []float64{bypassed, 35.1, 35.4}, true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			var l lookups
			for _, at := range tt.dials {
				l = append(l, lookup(at, old.dialed(at), old, connected))
			}
			if got := Check(history(tt.windows, l)).Violates(ResetOnce); got != tt.violates {
				t.Errorf("Violates(%q) = %t, want %t", ResetOnce, got, tt.violates)
			}
		})
	}
}

// TestJudged checks that a stall hides failures, but not successes.
func TestJudged(t *testing.T) {
	w := windows{window(Outage, 10, 40), window(Stall, 14, 16)}
	for result, want := range map[Result]int{old: 1, timeout: 0} {
		if got := Check(history(w, lookups{lookup(5, old, old), lookup(15, result, timeout)})).Judged[SurvivesOutage]; got != want {
			t.Errorf("%v: judged %d lookups, want %d", result, got, want)
		}
	}
}

func ExampleCheck() {
	h := history(windows{window(Hung, 10, 40)}, lookups{lookup(10.2, timeout, old), lookup(10.8, timeout, old), lookup(12, timeout, old), lookup(39, old.after(1), old)})
	for _, f := range Check(h).Findings {
		fmt.Println(f)
	}
	// Output:
	// exception to "never worse" (dnsguard hangs or is killed): 2 lookups from 10.2 to 10.8 s
	// VIOLATION of "never worse": 2 lookups from 12.0 to 39.0 s
	//   clients: udp 2
	//   names: service 2
	//   first: udp: db.svc. timeout in 3s; control: 10.0.0.1 in 0s
	//   last: udp: db.svc. 10.0.0.1 in 1s; control: 10.0.0.1 in 0s
}

func TestTotals(t *testing.T) {
	w := windows{window(Hung, 10, 12), window(Stall, 20, 21)}
	got := Check(history(w, lookups{
		lookup(5, old, old), lookup(6, old, timeout), lookup(7, timeout, timeout), lookup(8, old.after(1), old),
		lookup(10, timeout, old), lookup(20, timeout, old), lookup(30, timeout, old),
	})).Totals
	want := Totals{Lookups: 7, Comparable: 5, Strict: 3, Disturbed: 1, FailedGuarded: 3, FailedControl: 1, LateGuarded: 1}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

var update = flag.Bool("update", false, "rewrite the tables of exceptions, and the reports in testdata")

// TestDocumented checks that the documents have the current tables.
func TestDocumented(t *testing.T) {
	const limits, readme = "../EXCEPTIONS.md", "../README.md"
	affectsAnswers := func(e exception) bool {
		return slices.Contains(e.effect.rules, NeverWorse) || slices.Contains(e.effect.rules, Fresh)
	}
	for _, table := range []struct {
		file, name string
		has        func(exception) bool
	}{
		{limits, "worse", func(e exception) bool { return e.kind == limit && affectsAnswers(e) }},
		{limits, "other", func(e exception) bool { return e.kind == limit && !affectsAnswers(e) }},
		{readme, "chance", func(e exception) bool { return e.kind == chance }},
		{readme, "noise", func(e exception) bool { return e.kind == noise }},
	} {
		want := "| event | lookups | effect | for how long |\n|---|---|---|---|\n"
		for _, e := range exceptions {
			if table.has(e) {
				want += fmt.Sprintf("| %s | %s | %s | %s |\n", e.event, e.scope.text, e.effect.text, e.period.text)
			}
		}
		text, err := os.ReadFile(table.file)
		begin, end := "<!-- exceptions:"+table.name+" -->\n", "<!-- /exceptions -->"
		before, rest, _ := strings.Cut(string(text), begin)
		got, after, found := strings.Cut(rest, end)
		switch {
		case !found:
			t.Errorf("%s lacks %q or the %q after it: %v", table.file, begin, end, err)
		case table.file == limits && !strings.Contains(before, "at most "+inSeconds(noticeable)+" later"):
			t.Errorf("%s does not give the bound of %v", table.file, noticeable)
		case *update:
			if err := os.WriteFile(table.file, []byte(before+begin+want+end+after), 0o644); err != nil {
				t.Error(err)
			}
		case got != want:
			t.Errorf("%s: run go test ./e2e/robustness/check -update (-checker +document):\n%s", table.file, cmp.Diff(want, got))
		}
	}
}

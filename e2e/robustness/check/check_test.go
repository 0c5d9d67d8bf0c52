package check

import (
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

func (w Window) of(subject string) Window { w.Subject = subject; return w }

// The name in these tests has the address old until 100 s, and then current.
var (
	old      = Result{Answer: "10.0.0.1"}
	current  = Result{Answer: "10.0.1.1"}
	timeout  = Result{Failure: "timeout", Took: 3 * time.Second}
	servfail = Result{Failure: "SERVFAIL"}
)

func (r Result) after(s float64) Result  { r.Took = seconds(s); return r }
func (r Result) dialed(s float64) Result { r.Dialed = seconds(s); return r }

func lookup(at float64, guarded, control Result, options ...func(*Lookup)) Lookup {
	l := Lookup{Client: Client{Kind: "udp"}, Pod: "web", Name: Name{Kind: "service", FQDN: "db.svc."}, At: seconds(at), Guarded: guarded, Control: control}
	for _, option := range options {
		option(&l)
	}
	return l
}

func host(l *Lookup)       { l.Client.Host = true }
func linkLocal(l *Lookup)  { l.Client.LinkLocal = true }
func connection(l *Lookup) { l.Client.TCP, l.Client.Pinned = true, true }
func external(l *Lookup)   { l.Name.External, l.Name.TTL = true, 5*time.Second }

// rates returns lookups of which dnsguard loses some and the control others.
func rates(lost, won int) []Lookup {
	return append(slices.Repeat([]Lookup{lookup(15, timeout, old)}, lost), slices.Repeat([]Lookup{lookup(15, old, timeout)}, won)...)
}

type (
	windows = []Window
	lookups = []Lookup
)

func history(w windows, l lookups) *History {
	return &History{Windows: w, Lookups: l, Versions: map[string][]Version{"db.svc.": {{0, old.Answer}, {seconds(100), current.Answer}}}}
}

func TestCheck(t *testing.T) {
	const excused = Rule("excused")
	hung, outage := window(Hung, 10, 40), window(Outage, 10, 40)
	resolved := lookup(5, old, old)
	for _, tt := range []struct {
		name    string
		windows windows
		lookups lookups
		want    Rule // that is violated, or another verdict
	}{
		{"same result", nil, lookups{resolved}, ""},
		{"both fail", nil, lookups{lookup(5, timeout, timeout)}, ""},
		{"lost", nil, lookups{lookup(5, timeout, old)}, NeverWorse},
		{"false NXDOMAIN", nil, lookups{lookup(5, Result{Answer: NXDomain}, old)}, NeverWorse},
		{"a little later", nil, lookups{lookup(5, old.after(0.54), old.after(0.05))}, ""},
		{"noticeably later", nil, lookups{lookup(5, old.after(0.56), old.after(0.05))}, NeverWorse},
		{"both slow on a busy machine", nil, lookups{lookup(5, old.after(0.8), old.after(0.2))}, ""},
		{"lost on a busy machine", nil, lookups{lookup(5, timeout, old.after(0.2))}, NeverWorse},
		{"lost during an upgrade", windows{window(Down, 5, 9)}, lookups{lookup(5, timeout, old)}, NeverWorse},

		{"lost in a stall", windows{window(Stall, 5.1, 6)}, lookups{lookup(5, timeout, old)}, ""},
		{"wrong in a stall", windows{window(Stall, 5, 6)}, lookups{lookup(5, current, old)}, TrueAnswers},
		{"never allowed, in a stall", windows{window(Stall, 5, 6), {Denied, "web", -Forever, Forever}}, lookups{lookup(5, old, timeout)}, Policies},
		{"lost before a stall", windows{window(Stall, 7, 8)}, lookups{lookup(5, timeout, old)}, NeverWorse},
		{"lost in a transition", windows{window(Transition, 5.01, 5.02)}, lookups{lookup(5, timeout, old)}, ""},
		{"control is repaired first", windows{window(Transition, 5.9, 6.1)}, lookups{lookup(5, servfail, old.after(1))}, ""},
		{"lost before a transition", windows{window(Transition, 6, 7)}, lookups{lookup(5, timeout, old)}, NeverWorse},

		{"in flight at a hang", windows{hung}, lookups{lookup(9.99, timeout, old)}, excused},
		{"within the bound", windows{hung}, lookups{lookup(11, timeout, old)}, excused},
		{"beyond the bound", windows{hung}, lookups{lookup(11.3, timeout, old)}, NeverWorse},
		{"lost before a hang", windows{hung}, lookups{lookup(9, timeout, old)}, NeverWorse},
		{"the host needs the device", windows{window(DeviceDeleted, 5, 5)}, lookups{lookup(5.5, timeout, old, host)}, excused},
		{"a pod's UDP does not", windows{window(DeviceDeleted, 5, 5)}, lookups{lookup(5.5, timeout, old)}, NeverWorse},
		{"nobody restores the rules", windows{hung, window(RulesFlushed, 12, 12)}, lookups{lookup(30, timeout, old, linkLocal)}, excused},
		{"the rules had been restored", windows{hung, window(RulesFlushed, 1, 1)}, lookups{lookup(30, timeout, old, linkLocal)}, NeverWorse},
		{"control waits for a recovery", windows{outage}, lookups{lookup(38, servfail, old.after(2))}, excused},
		{"SERVFAIL cached twice", windows{window(ResolverDown, 10, 40)}, lookups{lookup(48, servfail, old, external)}, excused},
		{"SERVFAIL cached for longer", windows{window(ResolverDown, 10, 40)}, lookups{lookup(51, servfail, old, external)}, NeverWorse},
		{"long after a recovery", windows{outage}, lookups{lookup(43, servfail, old)}, NeverWorse},

		{"unlucky", windows{window(Lossy, 10, 40)}, rates(30, 20), ""},
		{"higher loss rate", windows{window(Lossy, 10, 40)}, rates(60, 20), SameRate},
		{"only external names are random", windows{window(ResolverDown, 10, 40)}, rates(1, 1), NeverWorse},

		{"reset once", windows{window(Fault, 10, 40)}, lookups{lookup(5, old, old, connection), lookup(12, old.dialed(11), old, connection)}, ""},
		{"reset twice", windows{window(Fault, 10, 40)}, lookups{lookup(12, old.dialed(11), old, connection), lookup(14, old.dialed(13), old, connection)}, ResetOnce},

		{"another name's address", windows{hung}, lookups{lookup(10, Result{Answer: "10.9.9.1"}, timeout)}, TrueAnswers},
		{"a future address", nil, lookups{lookup(5, current, timeout)}, TrueAnswers},

		{"just changed", nil, lookups{lookup(102, old, current)}, ""},
		{"outdated", nil, lookups{lookup(103, old, current)}, Fresh},
		{"within an external TTL", nil, lookups{lookup(106, old, current, external)}, ""},
		{"stale in an outage", windows{window(Outage, 90, 200)}, lookups{lookup(150, old, timeout)}, ""},
		{"stale after an outage", windows{window(Outage, 90, 140)}, lookups{lookup(150, old, current)}, Fresh},
		{"unreported change", windows{window(WatchLags, 90, 200)}, lookups{lookup(129, old, current)}, ""},
		{"unreported change, expired", windows{window(WatchLags, 90, 200)}, lookups{lookup(131, old, current)}, Fresh},

		{"never allowed", windows{outage, {Denied, "web", -Forever, Forever}}, lookups{lookup(15, old, timeout)}, Policies},
		{"another pod is denied", windows{{Denied, "db", -Forever, Forever}}, lookups{resolved}, ""},
		{"within a lease", windows{window(Denied, 10, 90).of("web")}, lookups{lookup(39, old, timeout)}, ""},
		{"after a lease", windows{window(Denied, 10, 90).of("web")}, lookups{lookup(41, old, timeout)}, Policies},
		{"no revocation in an outage", windows{outage, window(Denied, 10, 90).of("web")}, lookups{lookup(41, old, timeout)}, ""},

		{"off", windows{outage, window(SwitchedOff, 6, 90)}, lookups{resolved, lookup(15, timeout, timeout)}, ""},
		{"answers while off", windows{outage, window(SwitchedOff, 6, 90)}, lookups{lookup(15, old, timeout)}, StaysOff},

		{"served in an outage", windows{outage}, lookups{resolved, lookup(15, old, timeout)}, ""},
		{"lost in an outage", windows{outage}, lookups{resolved, lookup(15, timeout, timeout)}, SurvivesOutage},
		{"resolved by another client", windows{outage}, lookups{resolved, lookup(15, timeout, timeout, host)}, ""},
		{"restarted since", windows{outage, window(Down, 6, 7)}, lookups{resolved, lookup(15, timeout, timeout)}, ""},
		{"changed since", windows{window(Outage, 90, 200)}, lookups{resolved, lookup(150, timeout, timeout)}, ""},
		{"never resumed", windows{hung, window(Outage, 60, 70)}, lookups{lookup(50, old, old), lookup(61, timeout, timeout)}, SurvivesOutage},
		{"resolved past dnsguard", windows{hung, window(Outage, 60, 70)}, lookups{lookup(50, old.dialed(11), old, connection), lookup(61, timeout.dialed(61), timeout, connection)}, ""},
		{"connected to kube-dns", windows{hung, window(Outage, 60, 70)}, lookups{lookup(50, old.dialed(11), old, connection), lookup(61, timeout.dialed(11), timeout, connection)}, ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			var got Rule
			for _, f := range Check(history(tt.windows, tt.lookups)).Findings {
				if f.Exception == "" {
					got += f.Rule
				} else {
					got += excused
				}
			}
			if got != tt.want {
				t.Errorf("got %q, want %q", got, tt.want)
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
	// exception (dnsguard hangs or is killed): 2 lookups from 10.2 to 10.8 s
	// VIOLATION of "never worse": 2 lookups from 12.0 to 39.0 s
	//   clients: udp 2
	//   names: service 2
	//   first: udp: db.svc. timeout in 3s; control: 10.0.0.1 in 0s
	//   last: udp: db.svc. 10.0.0.1 in 1s; control: 10.0.0.1 in 0s
}

// TestDocumented keeps the checker and the first section of FAILURES.md in step.
func TestDocumented(t *testing.T) {
	text, err := os.ReadFile("../../../docs/FAILURES.md")
	if err != nil {
		t.Fatal(err)
	}
	section := strings.Split(string(text), "\n## ")[1]
	if want := fmt.Sprintf("at most %g s later", noticeable.Seconds()); !strings.Contains(section, want) {
		t.Errorf("FAILURES.md does not say %q", want)
	}
	want := []string{"| exception | lookups affected | for at most |", "|---|---|---|"}
	for _, e := range exceptions() {
		want = append(want, fmt.Sprintf("| %s | %s | %g s |", e.event, e.scope.name, e.bound.Seconds()))
	}
	// No client of the test is bound to an interface, so the checker has nothing to excuse.
	want = append(want, "| a host socket is bound to an interface that has no default gateway | that socket's | until its address is in `intercept.exclude` |")
	got := slices.DeleteFunc(strings.Split(section, "\n"), func(line string) bool {
		return !strings.HasPrefix(line, "|") && !strings.HasPrefix(line, "* ")
	})
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("exceptions (-checker +FAILURES.md):\n%s", diff)
	}
}

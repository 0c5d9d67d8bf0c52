//go:build linux && long

package robustness

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/dnsguard/dnsguard/e2e/robustness/check"
	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

var (
	scheduleFlag = flag.String("schedule", "", "TestSchedules: play this `schedule`")
	seedsFlag    = flag.String("seeds", "", "TestSchedules: play the random schedules `FIRST[-LAST]`")
	shrinkFlag   = flag.String("shrink", "", "with -schedule: find the fewest events that violate this `rule`")
	directFlag   = flag.Bool("direct", false, "play every fault with direct forwarding, or only the seeds that have it")
	recheckFlag  = flag.Bool("recheck", false, "judge the histories of the last runs instead of playing them")
)

const resultDir = root + "/.cache/test/robustness"

// TestFaults plays each fault alone, unless a regression schedule already does.
func TestFaults(t *testing.T) {
	require(t)
	played := regressions(t)
	for _, f := range faults {
		if *directFlag {
			verify(t, f.name+"-direct", schedule{{fault: direct}, {length: f.usualLength, fault: f}})
		} else if !slices.ContainsFunc(played, func(r regression) bool { return r.isolates(f) }) {
			verify(t, f.name, schedule{{length: f.usualLength, fault: f}})
		}
	}
	for _, f := range directFaults {
		verify(t, f.name, schedule{{fault: direct}, {length: f.usualLength, fault: f}})
	}
}

// TestSchedules plays the regression schedules, or those that the flags select.
func TestSchedules(t *testing.T) {
	require(t)
	switch {
	case *shrinkFlag != "":
		violates := func(s schedule) (found bool) {
			t.Run("shrink", func(t *testing.T) {
				report := judge(t, record(t, built(t), s))
				found = report.Violates(check.Rule(*shrinkFlag))
				if !found {
					requireUndisturbed(t, report)
				}
			})
			return found
		}
		s := mustParse(t, *scheduleFlag)
		if !violates(s) {
			t.Fatalf("-schedule does not violate %q; the rules are in check/rules.go", *shrinkFlag)
		}
		t.Logf("shortest schedule: %v", shrink(s, violates))
	case *scheduleFlag != "":
		verify(t, "replay", mustParse(t, *scheduleFlag))
	case *seedsFlag != "":
		bounds := strings.SplitN(*seedsFlag, "-", 2)
		first, firstErr := strconv.ParseUint(bounds[0], 10, 63)
		last, lastErr := strconv.ParseUint(bounds[len(bounds)-1], 10, 63)
		if firstErr != nil || lastErr != nil || first > last {
			t.Fatalf("-seeds is %q, want a number or a range such as 1-8", *seedsFlag)
		}
		for seed := first; seed <= last; seed++ {
			s := randomSchedule(seed)
			if s.direct() || !*directFlag {
				verify(t, fmt.Sprint("seed-", seed), s)
			}
		}
	default:
		for _, r := range regressions(t) {
			verify(t, r.name, r.schedule)
		}
	}
}

// TestPlantedBugs shows that the checker can fail.
func TestPlantedBugs(t *testing.T) {
	require(t)
	for _, bug := range plantedBugs {
		t.Run(bug.name, func(t *testing.T) {
			p := built(t)
			if !*recheckFlag {
				var err error
				p.dnsguard, err = testbed.BuildDaemon(t.Context(), root, t.TempDir(), "-overlay", bug.overlay(t))
				testenv.Must(t, err)
			}
			t.Parallel() // only now: compiling would disturb the other runs
			h := record(t, p, mustParse(t, bug.schedule))
			report := judge(t, h)
			if report.Violates(bug.violates) {
				return
			}
			requireUndisturbed(t, report)
			h.Windows = slices.DeleteFunc(h.Windows, func(w check.Window) bool { return w.State == check.Stall })
			if check.Check(h).Violates(bug.violates) {
				testenv.Inconclusive(t, "a stall of the host excused every violation of %q", bug.violates)
			}
			t.Errorf("no violation of %q was found", bug.violates)
		})
	}
}

// verify plays a schedule in a subtest, which fails on any violation.
func verify(t *testing.T, name string, s schedule) {
	t.Run(name, func(t *testing.T) {
		if !s.floods() {
			t.Parallel()
		}
		h := record(t, built(t), s)
		report := judge(t, h)
		for _, f := range report.Findings {
			if f.Exception == "" {
				t.Errorf("%q is violated", f.Rule)
			}
		}
		if t.Failed() {
			// scripts/test.sh copies this line and the violations to its summary.
			t.Logf("to repeat: go test -tags long ./e2e/robustness -count=1 -v -run TestSchedules -schedule '%s'", h.Schedule)
			return // the checker has allowed for stalls, so a violation is conclusive
		}
		requireUndisturbed(t, report)
		for _, rule := range []check.Rule{check.NeverWorse, check.Policies, check.SurvivesOutage} {
			if report.Judged[rule] == 0 {
				testenv.Inconclusive(t, "%q applied to no lookup; is the host overloaded?", rule)
			}
		}
	})
}

// requireUndisturbed ends the test if noise would have excused the loss of most lookups.
func requireUndisturbed(t *testing.T, r check.Report) {
	t.Helper()
	if r.Disturbed > r.Comparable/2 {
		testenv.Inconclusive(t, "%d of %d lookups were disturbed; is the host overloaded?", r.Disturbed, r.Comparable)
	}
}

// record plays a schedule, and saves and returns its history. With -recheck it returns the saved
// one.
func record(t *testing.T, p programs, s schedule) *check.History {
	base, err := filepath.Abs(filepath.Join(resultDir, t.Name()))
	testenv.Must(t, err)
	if !*recheckFlag {
		w := newWorld(t, p, s)
		history, err := json.Marshal(w.run(s))
		testenv.Must(t, err)
		log := fmt.Appendf(nil, "The schedule started at %s.\n", w.zero.Format(time.RFC3339Nano))
		for _, l := range w.nodes[guarded].daemon.logs {
			log = append(log, l.String()...)
		}
		testenv.Must(t, os.MkdirAll(filepath.Dir(base), 0o755))
		testenv.Must(t, os.WriteFile(base+".json", history, 0o644))
		testenv.Must(t, os.WriteFile(base+".log", log, 0o644))
	}

	var h check.History
	data, err := os.ReadFile(base + ".json")
	testenv.Must(t, err)
	testenv.Must(t, json.Unmarshal(data, &h))
	t.Logf("-schedule '%s': see %s.{json,log}", h.Schedule, base)
	return &h
}

// judge logs and returns the checker's report.
func judge(t *testing.T, h *check.History) check.Report {
	report := check.Check(h)
	t.Log(report.Totals)
	for _, f := range report.Findings {
		t.Log(f)
	}
	return report
}

// require skips a test that cannot run here. It does not call [testenv.RealTime], because a history
// records each stall, and the checker excuses only the lookups that it can have affected.
func require(t *testing.T) {
	if !*recheckFlag {
		testenv.Require(t)
		testenv.RequireSpeed(t)
	}
}

// buildDir holds the programs that are built once.
var buildDir string

var build = sync.OnceValues(func() (programs, error) {
	ctx := context.Background()
	p := programs{dnsguard: os.Getenv(testenv.BinaryEnv), libc: map[testbed.Libc]string{}}
	var errs [4]error
	if p.dnsguard == "" {
		p.dnsguard, errs[0] = testbed.BuildDaemon(ctx, root, buildDir)
	}
	p.coreDNS, errs[1] = testbed.BuildTool(ctx, root, "e2e/tools/coredns")
	p.libc[testbed.Glibc], errs[2] = testbed.Glibc.Compile(ctx, buildDir)
	p.libc[testbed.Musl], errs[3] = testbed.Musl.Compile(ctx, buildDir)
	return p, errors.Join(errs[:]...)
})

func built(t *testing.T) programs {
	if *recheckFlag {
		return programs{}
	}
	p, err := build()
	testenv.Must(t, err)
	return p
}

func TestMain(m *testing.M) {
	// A run needs all of a CPU while it starts CoreDNS or the daemon. With two runs for each CPU, a
	// slower host then delays the others' lookups by half a second. The command line is parsed
	// later and takes precedence.
	const maxRuns = 8
	runs := min(runtime.GOMAXPROCS(0)*3/2, maxRuns)
	err := flag.Set("test.parallel", strconv.Itoa(runs))
	if err == nil {
		buildDir, err = os.MkdirTemp("", "dnsguard-test")
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	defer os.RemoveAll(buildDir)
	m.Run()
}

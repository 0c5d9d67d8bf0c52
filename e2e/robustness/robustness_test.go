package robustness

import (
	"context"
	_ "embed"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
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
	recheckFlag  = flag.Bool("recheck", false, "judge the histories of the last runs instead of playing them")
)

const (
	root      = "../.."
	resultDir = root + "/.cache/test/robustness"
)

//go:embed testdata/regressions.txt
var regressions string

// TestFaults plays each fault alone.
func TestFaults(t *testing.T) {
	require(t)
	for _, f := range faults {
		verify(t, f.name, schedule{{length: f.usualLength, fault: f}})
	}
}

// TestSchedules plays the regression schedules, or those that the flags select.
func TestSchedules(t *testing.T) {
	require(t)
	switch {
	case *shrinkFlag != "":
		violates := func(s schedule) (found bool) {
			t.Run("shrink", func(t *testing.T) { found = judge(t, built(t), s).Violates(check.Rule(*shrinkFlag)) })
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
			verify(t, fmt.Sprint("seed-", seed), randomSchedule(seed))
		}
	default:
		for line := range strings.Lines(regressions) {
			if name, text, ok := strings.Cut(line, " "); ok && !strings.HasPrefix(name, "#") {
				verify(t, name, mustParse(t, text))
			}
		}
	}
}

// verify plays a schedule in a subtest, which fails on any violation.
func verify(t *testing.T, name string, s schedule) {
	t.Run(name, func(t *testing.T) {
		if !s.floods() {
			t.Parallel()
		}
		report := judge(t, built(t), s)
		for _, f := range report.Findings {
			if f.Exception == "" {
				t.Fail()
			}
		}
		for _, rule := range []check.Rule{check.NeverWorse, check.Policies, check.SurvivesOutage} {
			if report.Judged[rule] == 0 {
				t.Errorf("inconclusive: %q applied to no lookup; is the machine overloaded?", rule)
			}
		}
	})
}

// judge plays a schedule, saves its history, and logs and returns the checker's report.
func judge(t *testing.T, p programs, s schedule) check.Report {
	base, err := filepath.Abs(filepath.Join(resultDir, t.Name()))
	testenv.Must(t, err)
	if !*recheckFlag {
		w := newWorld(t, p, s.onDataplane())
		history, err := json.Marshal(w.run(s))
		log := fmt.Appendf(nil, "The schedule started at %s.\n", w.zero.Format(time.RFC3339Nano))
		for _, l := range w.nodes[guarded].daemon.logs {
			log = append(log, l.String()...)
		}
		testenv.Must(t, errors.Join(err, os.MkdirAll(filepath.Dir(base), 0o755),
			os.WriteFile(base+".json", history, 0o644), os.WriteFile(base+".log", log, 0o644)))
	}
	var h check.History
	data, err := os.ReadFile(base + ".json")
	testenv.Must(t, err)
	testenv.Must(t, json.Unmarshal(data, &h))
	report := check.Check(&h)
	t.Logf("-schedule '%s': see %s.{json,log}", h.Schedule, base)
	t.Log(report.Totals)
	for _, f := range report.Findings {
		t.Log(f)
	}
	if report.Disturbed > report.Comparable/2 {
		t.Error("inconclusive: most lookups were disturbed; is the machine overloaded?")
	}
	t.Cleanup(func() {
		if t.Failed() { // a retry overwrites the other files
			log, err := os.ReadFile(base + ".log")
			testenv.Must(t, errors.Join(err, os.WriteFile(base+".failed.json", data, 0o644), os.WriteFile(base+".failed.log", log, 0o644)))
		}
	})
	return report
}

func require(t *testing.T) {
	if !*recheckFlag {
		testenv.Require(t)
	}
}

// programs holds the paths of the executables of a run.
type programs struct {
	dnsguard, coreDNS string
	libc              map[testbed.Libc]string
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
	// A run mostly waits. The command line is parsed later and takes precedence.
	err := flag.Set("test.parallel", "6")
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

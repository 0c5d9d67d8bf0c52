//go:build linux && long

package main

import (
	"bytes"
	"flag"
	"regexp"
	"strings"
	"testing"

	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

var samples = flag.Bool("samples", false, "make TestScenarios rewrite the summary in README.md and the quick start")

// TestScenarios runs the demo as a user does. A scenario returns an error unless its measurements
// support its claims.
func TestScenarios(t *testing.T) {
	testenv.Require(t)
	exe := daemonBinary(t)
	testenv.CheckLeaks(t)
	for _, tt := range []struct{ scenario, want string }{
		{"incident", `conntrack entry meanwhile +to the hung pod +to the live pod +none\n`},
		{"kill", `dnsguard is down +\d+ of 2000 `},
		{"hang", `dnsguard hangs +\d+ of 2000 `},
		{"upgrade", `a new process +\d+ of 6000 `},
	} {
		t.Run(tt.scenario, func(t *testing.T) {
			testenv.RealTime(t)
			var out bytes.Buffer
			if err := run(t.Context(), &out, exe, tt.scenario, withEBPF); err != nil {
				t.Error(err)
			}
			t.Logf("output:\n%s", &out)
			if !regexp.MustCompile(tt.want).Match(out.Bytes()) {
				t.Errorf("output does not match %q", tt.want)
			}
			if tt.scenario == "incident" {
				writeSamples(t, out.String())
			}
		})
	}
}

// writeSamples checks that the documents have a section for the incident's summary. With -samples
// it rewrites them.
func writeSamples(t *testing.T, output string) {
	t.Helper()
	_, summary, ok := strings.Cut(output, "\nSummary\n")
	if !ok {
		t.Fatal("output has no summary")
	}
	testenv.Sample(t, "../../docs/start/quickstart.md", "demo", "$ make demo\n...\n"+summary, *samples)

	// README.md shows the column titles and the outage, which the demo simulates on any host.
	excerpt := regexp.MustCompile(`(?m)^( +without dnsguard .*\n)(?:.*\n)*(All CoreDNS pods are down\n.*\n)`)
	m := excerpt.FindStringSubmatch(summary)
	if m == nil {
		t.Fatal("the summary lacks the lines that README.md shows")
	}
	testenv.Sample(t, "../../README.md", "demo", m[1]+"...\n"+m[2], *samples)
}

func TestWithoutRoot(t *testing.T) {
	dir := install(t)
	for _, name := range []string{"ordinary user", "container"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			testenv.RealTime(t)
			testenv.Must(t, users()[name].runDemo(t, dir))
		})
	}
}

package main

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// cancelOn cancels a context when text is written to it.
type cancelOn struct {
	text   string
	cancel context.CancelFunc
}

func (c cancelOn) Write(b []byte) (int, error) {
	if bytes.Contains(b, []byte(c.text)) {
		c.cancel()
	}
	return len(b), nil
}

// TestScenarios runs each scenario with the real daemon. A scenario returns an
// error unless its measurements support its claims.
func TestScenarios(t *testing.T) {
	testenv.Require(t)
	testenv.RequireSpeed(t)
	testenv.CheckLeaks(t)
	exe := filepath.Join(t.TempDir(), "dnsguard")
	build := exec.CommandContext(t.Context(), "go", "build", "-buildvcs=false", "-ldflags=-s -w", "-o", exe, "../../cmd/dnsguard")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("build dnsguard: %v\n%s", err, out)
	}
	for _, tt := range []struct{ scenario, want string }{
		{"incident", `conntrack entry +to the dead pod +to the live pod +none\n`},
		{"kill", `dnsguard is down +2000 of 2000 +20\d\d +0 ms\n`},
		{"hang", `dnsguard hangs +2000 of 2000 +20\d\d +0 ms\n`},
		{"upgrade", `a new process +6000 of 6000 `},
	} {
		t.Run(tt.scenario, func(t *testing.T) {
			t.Parallel()
			var out bytes.Buffer
			if err := run(t.Context(), &out, exe, tt.scenario); err != nil {
				t.Error(err)
			}
			t.Logf("output:\n%s", &out)
			if !regexp.MustCompile(tt.want).Match(out.Bytes()) {
				t.Errorf("output does not match %q", tt.want)
			}
		})
	}
	for scenario, text := range map[string]string{"incident": "the client dies", "hang": "SIGSTOP"} {
		t.Run(scenario+" interrupted", func(t *testing.T) {
			t.Parallel()
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			if err := run(ctx, cancelOn{text, cancel}, exe, scenario); !errors.Is(err, context.Canceled) {
				t.Errorf("got %v, want context.Canceled", err)
			}
		})
	}
}

func TestUnknownScenario(t *testing.T) {
	if err := run(t.Context(), io.Discard, "", "typo"); err == nil || !strings.Contains(err.Error(), scenarioNames) {
		t.Errorf("got %v, want an error that lists the scenarios", err)
	}
}

// TestVerify checks that the incident fails if any one of its claims is false.
func TestVerify(t *testing.T) {
	// In a script, each character is one query per second: "." answered, "x" timed out.
	outcome := func(script string, received int) *result {
		r := &result{received: received}
		for i, c := range script {
			o := testbed.Outcome{Sent: time.Unix(int64(i), 0)}
			if c == 'x' {
				o.Err, o.Took = testbed.ErrTimeout, queryTimeout
			}
			r.timeline = append(r.timeline, o)
		}
		return r
	}
	const cache, kill, outage = 0, 1, 2
	for _, tt := range []struct {
		name        string
		phase, node int
		result      *result
		ok          bool
	}{
		{"as described", kill, full, outcome("...", 3), true},
		{"nothing cached", cache, full, outcome("...", 100), false},
		{"control recovers", kill, control, outcome(".x.", 2), false},
		{"guard does not recover", kill, guardOnly, outcome(".xx", 1), false},
		{"guard recovers late", kill, guardOnly, outcome(".xxxx.", 2), false},
		{"query lost", kill, full, outcome(".x.", 3), false},
		{"no queries", kill, full, outcome("", 0), false},
		{"new names not forwarded", kill, full, outcome("...", 1), false},
		{"no outage", outage, control, outcome("...", 3), false},
		{"no stale answer", outage, full, outcome("x..", 3), false},
	} {
		phases := []results{
			cache:  {control: outcome("...", 100), full: outcome("...", 5)},
			kill:   {outcome(".xx", 1), outcome(".x.", 2), outcome("...", 3)},
			outage: {control: outcome("xxx", 3), full: outcome("...", 3)},
		}
		phases[tt.phase][tt.node] = tt.result
		if err := verify(phases[cache], phases[kill], phases[outage]); (err == nil) != tt.ok {
			t.Errorf("%s: got %v", tt.name, err)
		}
	}
}

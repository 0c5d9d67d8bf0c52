//go:build linux

package robustness

import (
	"cmp"
	_ "embed"
	"errors"
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

// event is a fault at a time.
type event struct {
	at, length time.Duration
	*fault
}

type schedule []event

func (s schedule) String() string {
	var words []string
	for _, e := range s {
		words = append(words, fmt.Sprintf("%.6g+%.6g:%s", e.at.Seconds(), e.length.Seconds(), e.name))
	}
	return strings.Join(words, " ")
}

var eventSyntax = regexp.MustCompile(`^([\d.]+)\+([\d.]+):(.+)$`)

func parseSchedule(text string) (s schedule, err error) {
	for word := range strings.FieldsSeq(text) {
		m := eventSyntax.FindStringSubmatch(word)
		if m == nil {
			return nil, fmt.Errorf("%q is not START+LENGTH:FAULT", word)
		}
		at, atErr := time.ParseDuration(m[1] + "s")
		length, lengthErr := time.ParseDuration(m[2] + "s")
		if err := errors.Join(atErr, lengthErr); err != nil {
			return nil, fmt.Errorf("%q: %w", word, err)
		}
		e := event{at: at, length: length, fault: faultNamed(m[3])}
		if e.fault == nil {
			return nil, fmt.Errorf("%q: unknown fault; see faults_test.go", word)
		}
		if s.conflicts(e) {
			return nil, fmt.Errorf("%q overlaps another fault of the %s", word, e.target)
		}
		s = append(s, e)
	}
	if s.has(ebpfDataplane) {
		if err := s.validateForDataplane(); err != nil {
			return nil, err
		}
	}
	return s, s.validateForDirect()
}

// validateForDataplane rejects the faults that cannot be played with ebpfDataplane.
func (s schedule) validateForDataplane() error {
	for _, e := range s {
		switch {
		case slices.Contains([]target{device, network, netfilter, neighbor}, e.target):
			return fmt.Errorf("%s needs netfilter or the listener, which %s bypasses", e.name, ebpfDataplane.name)
		case e.target == dnsPods && !strings.HasPrefix(e.name, "dns-hang"):
			return fmt.Errorf("%s removes endpoints, and with %s the checker cannot tell which sockets stay on them",
				e.name, ebpfDataplane.name)
		}
	}
	return nil
}

func (s schedule) has(f *fault) bool {
	return slices.ContainsFunc(s, func(e event) bool { return e.fault == f })
}

// conflicts reports whether e overlaps an event with the same target.
func (s schedule) conflicts(e event) bool {
	return slices.ContainsFunc(s, func(o event) bool {
		return o.target == e.target && o.at <= e.at+e.length && e.at <= o.at+o.length
	})
}

// floods reports whether the schedule needs the whole machine.
func (s schedule) floods() bool {
	return slices.ContainsFunc(s, func(e event) bool { return e.target == neighbor })
}

// isolates reports whether the schedule plays f for at least its usual length, and has no other
// fault whose exceptions could hide a violation. A change to Services is no such fault.
func (s schedule) isolates(f *fault) bool {
	plays := slices.ContainsFunc(s, func(e event) bool { return e.fault == f && e.length >= f.usualLength })
	others := slices.ContainsFunc(s, func(e event) bool { return e.fault != f && e.target != services })
	return plays && !others
}

// randomSchedule draws bursts of overlapping events from a few faults. With all faults in every
// run, the control would rarely be healthy enough for a comparison. Odd seeds forward directly.
func randomSchedule(seed uint64) (s schedule) {
	const (
		kinds          = 6 // of faults, in addition to those that every run has
		bursts         = 4
		eventsPerBurst = 4
		interval       = 30 * time.Second // between bursts
		spread         = 10 * time.Second // of the starts within a burst
	)
	rng := rand.New(rand.NewPCG(seed, 0))
	upTo := func(d time.Duration) time.Duration {
		return time.Duration(rng.Float64() * float64(d)).Round(100 * time.Millisecond)
	}

	pool := slices.DeleteFunc(slices.Clone(faults), func(f *fault) bool { return f.target == neighbor })
	rng.Shuffle(len(pool), func(i, j int) { pool[i], pool[j] = pool[j], pool[i] })
	pool = append(pool[:kinds], faultNamed("records-change"))
	if seed%2 == 1 {
		s = schedule{{fault: []*fault{direct, direct6}[rng.IntN(2)]}}
		pool = append(pool, oneResolverFaults[rng.IntN(len(oneResolverFaults))], nodeOverLimit)
		if !slices.Contains(pool, faultNamed("corefile-broken")) {
			pool = append(pool, corefileEdit)
		}
	}

	for burst := range time.Duration(bursts) {
		for range eventsPerBurst {
			f := pool[rng.IntN(len(pool))]
			at := burst*interval + upTo(spread)
			length := upTo(2 * f.usualLength)
			e := event{at: at, length: length, fault: f}
			if !s.conflicts(e) {
				s = append(s, e)
			}
		}
	}
	slices.SortStableFunc(s, func(a, b event) int { return cmp.Compare(a.at, b.at) })
	return s
}

// shrink removes events for as long as the schedule still fails.
func shrink(s schedule, fails func(schedule) bool) schedule {
	for size := (len(s) + 1) / 2; size > 0; size /= 2 {
		for i := 0; i < len(s); {
			shorter := slices.Concat(s[:i], s[min(i+size, len(s)):])
			if fails(shorter) {
				s = shorter
			} else {
				i += size
			}
		}
	}
	return s
}

//go:embed testdata/regressions.txt
var regressionsFile string

// regression is a line of testdata/regressions.txt.
type regression struct {
	name string
	schedule
}

func regressions(t *testing.T) []regression {
	t.Helper()
	var all []regression
	for line := range strings.Lines(regressionsFile) {
		line = strings.TrimSpace(line)
		if line == "" || strings.HasPrefix(line, "#") {
			continue
		}
		name, text, _ := strings.Cut(line, " ")
		all = append(all, regression{name: name, schedule: mustParse(t, text)})
	}
	return all
}

func TestRegressionsAreValid(t *testing.T) {
	seen := map[string]bool{}
	for _, r := range regressions(t) {
		if len(r.schedule) == 0 {
			t.Errorf("%s has no events", r.name)
		}
		if seen[r.name] {
			t.Errorf("%s is the name of two schedules", r.name)
		}
		seen[r.name] = true
	}
}

func TestParseScheduleErrors(t *testing.T) {
	for text, want := range map[string]string{
		"hang":                               "is not START+LENGTH:FAULT",
		"-1+2:hang":                          "is not START+LENGTH:FAULT",
		"1..5+2:hang":                        "duration",
		"0+0:ebpf-dataplane 0+1:loss-5":      "loss-5 needs netfilter",
		"0+0:ebpf-dataplane 0+0:dns-rollout": "dns-rollout removes endpoints",
		"0+1:resolver-dead-one":              "needs the event 0+0:direct",
		"0+0:direct 0+1:corefile-edit 5+1:corefile-broken": "can hide corefile-edit",
		"0+1:meteor":        "unknown fault",
		"0+5:hang 4+1:kill": "overlaps another fault of the daemon",
	} {
		if _, err := parseSchedule(text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("parseSchedule(%q) = %v, want an error with %q", text, err, want)
		}
	}
}

func TestRandomScheduleCanBeReplayed(t *testing.T) {
	for seed := range uint64(100) {
		if got, want := mustParse(t, randomSchedule(seed).String()), randomSchedule(seed); len(got) == 0 || !slices.Equal(got, want) {
			t.Errorf("seed %d: got %q, want %q", seed, got, want)
		}
	}
}

func TestIsolates(t *testing.T) {
	for text, want := range map[string]bool{
		"0+30:hang":                    true,
		"0+10:hang 2+0:records-change": true,
		"0+5:hang":                     false,
		"0+30:hang 2+5:loss-50":        false,
		"0+0:records-change":           false,
	} {
		if got := mustParse(t, text).isolates(faultNamed("hang")); got != want {
			t.Errorf("%q isolates a hang: got %t, want %t", text, got, want)
		}
	}
}

func TestShrink(t *testing.T) {
	s := mustParse(t, "0+1:hang 2+1:dns-hang 4+1:kill 6+1:api-down 8+1:upgrade")
	got := shrink(s, func(c schedule) bool { return slices.Contains(c, s[1]) && slices.Contains(c, s[4]) })
	if want := "2+1:dns-hang 8+1:upgrade"; got.String() != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func mustParse(t *testing.T, text string) schedule {
	t.Helper()
	s, err := parseSchedule(text)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

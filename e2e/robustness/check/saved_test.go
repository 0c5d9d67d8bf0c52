package check

import (
	"compress/gzip"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// TestSavedHistories judges real runs. It also compares the whole report, so that a wider exception
// shows even if no verdict changes. ../README.md explains how to record a history.
func TestSavedHistories(t *testing.T) {
	for name, want := range map[string][]Rule{
		"kill":                    nil,
		"upgrade":                 nil,
		"open-connection-in-hang": nil,
		"new-port-during-outage":  nil,
		"unsynced-without-api":    nil,
		"seed-74":                 nil,
		"seed-406":                nil,
		"starved-through-outage":  nil,

		// Planted bugs, with the rules that they violate in alphabetical order.
		"denied-pod-gets-lease":       {Policies},
		"heartbeat-lasts-3s":          {NeverWorse},
		"kernel-invalidation-skipped": {Fresh, NeverWorse},
		"never-returns-after-pause":   {SurvivesOutage},
		"servfail-becomes-nxdomain":   {TrueAnswers},
		"switch-off-ignored":          {StaysOff},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			report := Check(readHistory(t, name))
			var violated []Rule
			for _, f := range report.Findings {
				if f.Exception == "" {
					violated = append(violated, f.Rule)
				}
			}
			slices.Sort(violated)
			if !slices.Equal(violated, want) {
				t.Errorf("the history violates %q, want %q", violated, want)
			}
			compareReport(t, name, report)
		})
	}
}

// Seed 406 shows its race only in some runs, and a new recording must be one of them.
func TestSeed406HasResetInRollout(t *testing.T) {
	h := readHistory(t, "seed-406")
	h.Windows = slices.DeleteFunc(h.Windows, func(w Window) bool { return w.State == Lameduck })
	if !Check(h).Violates(ResetOnce) {
		t.Errorf("%q holds even if the exits of the CoreDNS pods are unknown", ResetOnce)
	}
}

func readHistory(t *testing.T, name string) *History {
	t.Helper()
	file, err := os.Open(filepath.Join("testdata", name+".json.gz"))
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	text, err := gzip.NewReader(file)
	if err != nil {
		t.Fatalf("read %s: %v", file.Name(), err)
	}
	decoder := json.NewDecoder(text)
	decoder.DisallowUnknownFields() // a renamed field would be zero
	var h History
	if err := decoder.Decode(&h); err != nil {
		t.Fatalf("read %s: %v", file.Name(), err)
	}
	return &h
}

// compareReport compares a report with the saved one, or replaces that with -update.
func compareReport(t *testing.T, name string, r Report) {
	t.Helper()
	got := fmt.Appendln(nil, r.Totals)
	for _, f := range r.Findings {
		got = fmt.Appendln(got, f)
	}
	file := filepath.Join("testdata", name+".txt")
	if *update {
		if err := os.WriteFile(file, got, 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(string(want), string(got)); diff != "" {
		t.Errorf("%s: if this is intended, run go test ./e2e/robustness/check -update (-want +got):\n%s", file, diff)
	}
}

package finding

import (
	"encoding/json"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestRunbookHasEveryCode(t *testing.T) {
	runbook, err := os.ReadFile("../../docs/runbook.md")
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(runbook), "\n## Findings\n")
	section, _, _ = strings.Cut(section, "\n## ")
	var documented, defined []string
	for _, heading := range regexp.MustCompile(`(?m)^#+ ([a-z-]+)$`).FindAllStringSubmatch(section, -1) {
		documented = append(documented, heading[1])
	}
	for _, k := range kinds {
		defined = append(defined, k.Code)
	}
	slices.Sort(documented)
	slices.Sort(defined)
	if diff := cmp.Diff(slices.Compact(slices.Clone(defined)), defined); diff != "" {
		t.Errorf("codes are defined twice:\n%s", diff)
	}
	if diff := cmp.Diff(defined, documented); diff != "" {
		t.Errorf("docs/runbook.md (-defined +documented):\n%s", diff)
	}
}

// Scripts depend on this encoding.
func TestJSON(t *testing.T) {
	for want, f := range map[string]Finding{
		`{"code":"workload-slow","severity":"degraded","text":"a: b"}`:            WorkloadSlow.Newf("a: %s", "b"),
		`{"code":"node-locked","severity":"notice","notReady":true,"text":"why"}`: NodeLocked.Newf("why"),
	} {
		got, err := json.Marshal(f)
		if err != nil || string(got) != want {
			t.Errorf("got %s, %v; want %s", got, err, want)
		}
		var back Finding
		if err := json.Unmarshal([]byte(want), &back); err != nil || back != f {
			t.Errorf("decoded %+v, %v; want %+v", back, err, f)
		}
	}
	if err := json.Unmarshal([]byte(`{"severity":"fatal"}`), new(Finding)); err == nil {
		t.Error("an unknown severity was accepted")
	}
}

func TestIs(t *testing.T) {
	code := WorkloadSlow
	cart, pay := code.About("shop/cart"), code.About("shop/pay")
	for _, tt := range []struct {
		finding, kind Kind
		want          bool
	}{
		{cart, code, true},
		{cart, cart, true},
		{cart.As(Notice), cart, true},
		{cart, pay, false},
		{code, cart, false},
		{cart, WorkloadErrors, false},
	} {
		if got := tt.finding.Newf("text").Is(tt.kind); got != tt.want {
			t.Errorf("%+v is %+v: got %v", tt.finding, tt.kind, got)
		}
	}
}

package page

import (
	"strings"
	"testing"
)

func TestUpdate(t *testing.T) {
	const text = "a\n<!-- bench:one -->\nold\n<!-- /bench -->\n<!-- bench:two -->\nold\n<!-- /bench -->\n"
	sections := map[string]string{"one": "new"}
	got, err := Bench.Update("page.md", text, sections)
	if want := strings.Replace(text, "old", "new", 1); got != want || err != nil {
		t.Errorf("got %q, %v; want %q", got, err, want)
	}
	for _, marker := range []string{"<!-- bench:one -->", "<!-- /bench -->"} {
		if _, err := Bench.Update("page.md", strings.Replace(text, marker, "", 1), sections); err == nil {
			t.Errorf("no error without %s", marker)
		}
	}
}

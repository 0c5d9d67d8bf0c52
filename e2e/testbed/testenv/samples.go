//go:build linux

package testenv

import (
	"os"
	"strings"
	"testing"
)

// Sample checks that the Markdown file at path has the lines <!-- sample:NAME --> and
// <!-- /sample -->. With update, it puts output between them, unless the test has failed.
func Sample(t testing.TB, path, name, output string, update bool) {
	t.Helper()
	page, err := os.ReadFile(path)
	Must(t, err)
	begin := "<!-- sample:" + name + " -->\n"
	const end = "<!-- /sample -->"
	before, rest, _ := strings.Cut(string(page), begin)
	old, after, ok := strings.Cut(rest, end)
	if !ok || strings.Contains(old, "<!-- sample:") {
		t.Fatalf("%s: restore the lines %q and %q", path, strings.TrimSpace(begin), end)
	}
	if update && !t.Failed() {
		text := before + begin + "```console\n" + output + "```\n" + end + after
		Must(t, os.WriteFile(path, []byte(text), 0o644))
	}
}

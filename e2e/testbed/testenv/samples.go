//go:build linux

package testenv

import (
	"os"
	"testing"

	"github.com/dnsguard/dnsguard/e2e/testbed/page"
)

// Sample checks that the Markdown file at path has the lines <!-- sample:NAME --> and
// <!-- /sample -->. With update, it puts output between them, unless the test has failed.
func Sample(t testing.TB, path, name, output string, update bool) {
	t.Helper()
	old, err := os.ReadFile(path)
	Must(t, err)
	block := "```console\n" + output + "```"
	text, err := page.Sample.Update(path, string(old), map[string]string{name: block})
	Must(t, err)
	if update && !t.Failed() {
		Must(t, os.WriteFile(path, []byte(text), 0o644))
	}
}

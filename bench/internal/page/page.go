// Package page writes the results of benchmarks into the marked sections of a Markdown document.
package page

import (
	"fmt"
	"strings"
)

// Update replaces the text between each pair of markers, such as <!-- bench:mesh --> and
// <!-- /bench -->, with the section of that name. If a marker is missing, the error names it and
// path, the file that text was read from.
func Update(path, text string, sections map[string]string) (string, error) {
	for name, content := range sections {
		begin := "<!-- bench:" + name + " -->\n"
		end := "<!-- /bench -->"
		before, rest, _ := strings.Cut(text, begin)
		old, after, ok := strings.Cut(rest, end)
		if !ok || strings.Contains(old, "<!-- bench:") {
			return "", fmt.Errorf("%s: restore the lines %q and %q", path, strings.TrimSpace(begin), end)
		}
		text = before + begin + content + "\n" + end + after
	}
	return text, nil
}

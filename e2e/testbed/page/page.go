// Package page writes generated text into the marked sections of a Markdown document.
package page

import (
	"fmt"
	"strings"
)

// Marker is the word in the HTML comments that enclose a kind of section.
type Marker string

// The kinds of sections.
const (
	Bench  Marker = "bench"  // results of benchmarks
	Sample Marker = "sample" // output of commands
)

// Update replaces the text between each pair of markers, such as <!-- bench:mesh --> and
// <!-- /bench -->, with the section of that name. If a marker is missing, the error names it and
// path, the file that text was read from.
func (m Marker) Update(path, text string, sections map[string]string) (string, error) {
	prefix := "<!-- " + string(m) + ":"
	end := "<!-- /" + string(m) + " -->"
	for name, content := range sections {
		begin := prefix + name + " -->\n"
		before, rest, _ := strings.Cut(text, begin)
		old, after, ok := strings.Cut(rest, end)
		if !ok || strings.Contains(old, prefix) {
			return "", fmt.Errorf("%s: restore the lines %q and %q", path, strings.TrimSpace(begin), end)
		}
		text = before + begin + content + "\n" + end + after
	}
	return text, nil
}

// Package docs checks the documentation against the source tree.
package docs

import (
	"io/fs"
	"os"
	"path"
	"regexp"
	"strings"
	"testing"
)

// TestLinks checks that relative links, their anchors and the source files named in the
// documentation exist.
func TestLinks(t *testing.T) {
	root := os.DirFS("..")
	pages := map[string]string{}
	for _, pattern := range []string{"*.md", "docs/*.md", "docs/*/*.md", "bench/*.md", "e2e/*.md", "e2e/*/*.md"} {
		names, err := fs.Glob(root, pattern)
		if err != nil {
			t.Fatal(err)
		}
		for _, name := range names {
			text, err := fs.ReadFile(root, name)
			if err != nil {
				t.Fatal(err)
			}
			pages[name] = string(text)
		}
	}
	link := regexp.MustCompile(`\]\(([^)#: ]*)(?:#([^) ]*))?\)`)
	source := regexp.MustCompile("`([a-z][a-z0-9/]*/[a-z0-9_]+\\.(?:go|c|sh))`")
	links, sources := 0, 0
	for name, text := range pages {
		for _, m := range link.FindAllStringSubmatch(text, -1) {
			links++
			to := name
			if m[1] != "" {
				to = path.Join(path.Dir(name), m[1])
			}
			if _, err := fs.Stat(root, to); err != nil {
				t.Errorf("%s: %v", name, err)
			} else if m[2] != "" && !headings(pages[to])[m[2]] {
				t.Errorf("%s: %s has no heading #%s", name, to, m[2])
			}
		}
		for _, m := range source.FindAllStringSubmatch(text, -1) {
			sources++
			if _, err := fs.Stat(root, m[1]); err != nil {
				t.Errorf("%s: %v", name, err)
			}
		}
	}
	if links == 0 || sources == 0 {
		t.Errorf("found %d links and %d source files, want some of each", links, sources)
	}
}

// headings returns the anchors that GitHub generates for a page.
func headings(page string) map[string]bool {
	all := map[string]bool{}
	for _, m := range regexp.MustCompile(`(?m)^#+ (.*)$`).FindAllStringSubmatch(page, -1) {
		slug := strings.ReplaceAll(strings.ToLower(m[1]), " ", "-")
		all[regexp.MustCompile(`[^a-z0-9_-]`).ReplaceAllString(slug, "")] = true
	}
	return all
}

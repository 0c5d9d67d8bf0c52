// Package docs checks the documentation against the source tree.
package docs

import (
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// TestLinks checks that relative links, their anchors and the source files named in the
// documentation exist.
func TestLinks(t *testing.T) {
	root := os.DirFS("..")
	pages := map[string]string{}
	for _, pattern := range []string{"*.md", "docs/*.md", "docs/*/*.md", "bench/*.md", "bench/*/*.md", "e2e/*.md", "e2e/*/*.md", "deploy/helm/*/*.md"} {
		names, err := fs.Glob(root, pattern)
		if err != nil {
			t.Fatal(err)
		}
		for _, name := range slices.DeleteFunc(names, foreign) {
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

// TestReferences checks the documents that code, messages and manifests name by their path from the
// root.
func TestReferences(t *testing.T) {
	var (
		source    = regexp.MustCompile(`\.(md|go|c|h|sh|ya?ml|json|txt)$|^Makefile$`)
		reference = regexp.MustCompile(`\b(docs/[\w/-]+\.md)(?:#([\w-]+))?`)
	)
	root := os.DirFS("..")
	err := fs.WalkDir(root, ".", func(file string, d fs.DirEntry, err error) error {
		if err == nil && d.IsDir() && foreign(file) {
			return fs.SkipDir
		}
		if err != nil || foreign(file) || !source.MatchString(file) || strings.HasSuffix(file, "_test.go") {
			return err
		}
		text, err := fs.ReadFile(root, file)
		for _, m := range reference.FindAllStringSubmatch(string(text), -1) {
			page, err := fs.ReadFile(root, m[1])
			if err != nil {
				t.Errorf("%s: %v", file, err)
			} else if m[2] != "" && !headings(string(page))[m[2]] {
				t.Errorf("%s: %s has no heading #%s", file, m[1], m[2])
			}
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}

// foreign reports whether a file or directory is not part of the source, such as a build's output,
// a module cache or an editor's lock file.
func foreign(name string) bool {
	switch name {
	case ".", ".ci", ".github", ".golangci.yml":
		return false
	case "bin", "dist", "vendor":
		return true
	}
	return strings.HasPrefix(path.Base(name), ".")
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

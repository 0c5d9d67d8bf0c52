package e2e

import (
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// TestFailures checks that each row of FAILURES.md is complete and names existing
// tests.
func TestFailures(t *testing.T) {
	text, err := os.ReadFile("FAILURES.md")
	if err != nil {
		t.Fatal(err)
	}
	tests := map[string]map[string]string{}
	for line := range strings.Lines(string(text)) {
		cells := strings.Split(strings.Trim(strings.TrimSpace(line), "|"), "|")
		if !strings.HasPrefix(line, "|") || strings.HasPrefix(line, "|--") || strings.TrimSpace(cells[0]) == "failure" {
			continue
		}
		name := strings.TrimSpace(cells[0])
		if len(cells) != 3 {
			t.Errorf("%s: %d columns", name, len(cells))
			continue
		}
		for i, what := range []string{"failure", "expectation", "test"} {
			if strings.TrimSpace(cells[i]) == "" {
				t.Errorf("%s: no %s", name, what)
			}
		}
		if checkTestNames(t, name, cells[2], tests) == 0 {
			t.Errorf("%s: no test is named", name)
		}
	}
	if len(tests) == 0 {
		t.Error("found no table in FAILURES.md")
	}
}

// checkTestNames checks a cell of the form "`dir` TestA, TestB/sub_test; `other`
// TestC". It returns the number of tests found, excluding benchmarks.
func checkTestNames(t *testing.T, row, cell string, tests map[string]map[string]string) (n int) {
	t.Helper()
	dir := ""
	for _, word := range regexp.MustCompile("`[^`]+`|(Test|Fuzz|Benchmark)[A-Za-z0-9]+(/[a-zA-Z0-9_-]+)?").FindAllString(cell, -1) {
		if strings.HasPrefix(word, "`") {
			dir = strings.Trim(word, "`")
			if tests[dir] == nil {
				tests[dir] = testsOf(t, dir)
			}
			continue
		}
		name, sub, _ := strings.Cut(word, "/")
		body, ok := tests[dir][name]
		if !ok {
			t.Errorf("%s: no %s in %q", row, name, dir)
			continue
		}
		if sub != "" && !strings.Contains(body, `"`+strings.ReplaceAll(sub, "_", " ")) {
			t.Errorf("%s: %s has no subtest %q", row, name, sub)
		}
		if !strings.HasPrefix(name, "Benchmark") {
			n++
		}
	}
	return n
}

// testsOf returns the source of each function in a directory's test files, by name.
func testsOf(t *testing.T, dir string) map[string]string {
	t.Helper()
	files, err := filepath.Glob(filepath.Join("..", dir, "*_test.go"))
	if err != nil || len(files) == 0 {
		t.Errorf("no tests in %q: %v", dir, err)
	}
	out := map[string]string{}
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		set := token.NewFileSet()
		f, err := parser.ParseFile(set, file, text, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		for _, d := range f.Decls {
			if fn, ok := d.(*ast.FuncDecl); ok && fn.Recv == nil {
				out[fn.Name.Name] = string(text[set.Position(fn.Pos()).Offset:set.Position(fn.End()).Offset])
			}
		}
	}
	return out
}

package config

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
)

const problemsFile = "testdata/problems.txt"

// cases returns the name of each case in problemsFile, and its input.
func cases(t testing.TB) (names, inputs []string) {
	t.Helper()
	text, err := os.ReadFile(problemsFile)
	if err != nil {
		t.Fatal(err)
	}
	for section := range strings.SplitSeq(strings.TrimPrefix(string(text), "=== "), "\n=== ") {
		name, rest, _ := strings.Cut(section, "\n")
		input, _, _ := strings.Cut(rest, "=> ")
		names = append(names, name)
		inputs = append(inputs, input)
	}
	return names, inputs
}

// TestProblems checks error messages. Each case in problemsFile has this form:
//
//	=== name of the case
//	$ --flag=... --flag=...       (may be missing; without a file below it, there is no file)
//	the file
//	=> the problems
func TestProblems(t *testing.T) {
	var b strings.Builder
	names, inputs := cases(t)
	for i, input := range inputs {
		file, flags := input, parseFlags(t)
		if line, rest, _ := strings.Cut(input, "\n"); strings.HasPrefix(line, "$ --") {
			file, flags = rest, parseFlags(t, strings.Split(strings.ReplaceAll(line[2:], " --", "\n--"), "\n")...)
		}
		_, err := Parse("f.yaml", []byte(file), flags)
		if file == "" {
			_, err = Load("", flags)
		}
		if _, ok := errors.AsType[Problems](err); !ok {
			t.Errorf("%s: error %v, want Problems", names[i], err)
			continue
		}
		fmt.Fprintf(&b, "=== %s\n%s=> %s\n\n", names[i], input, strings.ReplaceAll(err.Error(), "\n", "\n=> "))
	}
	golden(t, problemsFile, strings.TrimSuffix(b.String(), "\n"))
}

// FuzzParse checks that Parse never panics and that valid configurations round-trip.
func FuzzParse(f *testing.F) {
	f.Add([]byte(Default().String()))
	_, inputs := cases(f)
	for _, input := range inputs {
		f.Add([]byte(input))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		c, err := Parse("f.yaml", data, nil)
		if problems, ok := errors.AsType[Problems](err); err != nil && (!ok || len(problems) == 0 || c != nil) {
			t.Fatalf("%v and error %v, want Problems", c, err)
		}
		if err != nil {
			return
		}
		again, err := Parse("again.yaml", []byte(c.String()), nil)
		if err != nil {
			t.Fatalf("%v\nin the text of the configuration:\n%s", err, c)
		}
		equal(t, c, again)
	})
}

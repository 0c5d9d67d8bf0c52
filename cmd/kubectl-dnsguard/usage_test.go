package main

import (
	"bytes"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/dnsguard/dnsguard/internal/cli"
)

func TestUsageErrors(t *testing.T) {
	for line, want := range map[string]string{
		"status --node=":                           "with --all, --pod NAMESPACE/NAME or --node NAME",
		"flush --node=":                            "with --all, --pod",
		"explain db":                               "with --pod NAMESPACE/NAME or --node NAME",
		"flows --all":                              "unknown flag: --all",
		"top --all --node n1":                      "[all node]",
		"log --pod cart":                           "must be NAMESPACE/NAME",
		"log --pod a/b/exec":                       "must be NAMESPACE/NAME",
		"log --pod a/b --client c":                 "[client pod]",
		"top --all --request-timeout=soon":         "must be a duration",
		"top --all --request-timeout=-1s":          "must be a duration",
		"migrate -n dns":                           "--namespace does not apply",
		"flush a..b --all":                         "not a domain name",
		"explain a --pod a/b --client-namespace c": "[client-namespace pod]",
	} {
		if code, out, errs := runCLI(t, strings.Fields(line)...); code != cli.ExitUsage || out != "" || !strings.Contains(errs, want) {
			t.Errorf("%s: code %d, output %q, errors %q; want %q", line, code, out, errs, want)
		}
	}
}

// Every example in the help must work, or get as far as connecting.
func TestExamples(t *testing.T) {
	t.Setenv("KUBECONFIG", writeFile(t, "empty", ""))
	for _, cmd := range rootCommand().Commands() {
		for example := range strings.SplitSeq(cmd.Example, "\n") {
			line, ok := strings.CutPrefix(example, "  kubectl dnsguard ")
			line, _, _ = strings.Cut(line, " > ")
			if code, _, errs := runCLI(t, strings.Fields(line)...); !ok || code != cli.ExitOK && !strings.Contains(errs, "no kubeconfig") {
				t.Errorf("%s has the example %q: %s", cmd.Name(), example, errs)
			}
		}
	}
}

// TestPortable checks the import graph, since compiling client-go for another system takes minutes.
// None of dnsguard's packages in it may depend on the system, or import one that does.
func TestPortable(t *testing.T) {
	const format = `{{if and .Module .Module.Main}}{{.ImportPath}} {{.IgnoredGoFiles}}:{{range .Imports}} {{.}}{{end}}{{end}}`
	for _, system := range []string{"darwin", "windows"} {
		var stderr bytes.Buffer
		list := exec.CommandContext(t.Context(), "go", "list", "-buildvcs=false", "-deps", "-f", format, ".")
		list.Env, list.Stderr = append(os.Environ(), "GOOS="+system), &stderr
		out, err := list.Output()
		if err != nil || !bytes.Contains(out, []byte("cmd/kubectl-dnsguard/internal/remote [")) {
			t.Fatalf("%s: %v: %s%s", system, err, out, &stderr)
		}
		for line := range strings.Lines(string(out)) {
			pkg, imports, _ := strings.Cut(line, ":")
			for _, linux := range []string{"golang.org/x/sys", "netlink", "nftables", "ebpf"} {
				if strings.Contains(imports, linux) {
					t.Errorf("%s imports %s", pkg, linux)
				}
			}
			if strings.Contains(strings.ReplaceAll(pkg, "_test.go", ""), ".go") {
				t.Errorf("%s ignores files: %s", system, pkg)
			}
		}
	}
}

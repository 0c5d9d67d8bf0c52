//go:build linux

package main

import (
	"bytes"
	"encoding/json"
	"strings"
	"testing"

	"github.com/dnsguard/dnsguard/e2e/testbed/hostenv"
	"github.com/dnsguard/dnsguard/internal/cli"
)

func TestMain(m *testing.M) {
	hostenv.UnsetClusterVariables()
	hostenv.UnsetTempDirIfRoot()
	m.Run()
}

// runCLI runs a command line and returns what it printed.
func runCLI(t *testing.T, args ...string) (code int, out, err string) {
	t.Helper()
	var o, e bytes.Buffer
	code = execute(t.Context(), &o, &e, args)
	return code, o.String(), e.String()
}

func TestCommandLine(t *testing.T) {
	tests := map[string]struct {
		args []string
		code int
		out  string // contained
		err  string
	}{
		"nothing":                        {nil, cli.ExitUsage, "", "Commands:"},
		"help":                           {[]string{"--help"}, cli.ExitOK, "Commands:", ""},
		"no such command":                {[]string{"serve"}, cli.ExitUsage, "", `unknown command "serve"`},
		"no such flag":                   {[]string{"run", "--lisen=x"}, cli.ExitUsage, "", "lisen"},
		"an operand":                     {[]string{"check", "file"}, cli.ExitUsage, "", `"file"`},
		"version":                        {[]string{"version"}, cli.ExitOK, "dnsguard unknown", ""},
		"--version":                      {[]string{"--version"}, cli.ExitOK, "dnsguard unknown", ""},
		"unknown output format":          {[]string{"version", "-o", "xml"}, cli.ExitUsage, "", "xml"},
		"check by flags":                 {[]string{"check", "--listen=127.0.0.1"}, cli.ExitOK, "", ""},
		"check a wrong value":            {[]string{"check", "--cache.size=much"}, cli.ExitFailure, "", "--cache.size"},
		"check without a file":           {[]string{"check", "--config=/nonexistent"}, cli.ExitFailure, "", "/nonexistent"},
		"check rejects what run rejects": {[]string{"check", "--intercept.mode=link-local", "--kubernetes.source=api", "--listen=169.254.20.10,169.254.20.11"}, cli.ExitFailure, "", "in the same IP family: keep one"},
		"the effective values":           {[]string{"check", "--print", "--cache.size=8Mi"}, cli.ExitOK, "size: 8Mi", ""},
		"guard defaults":                 {[]string{"check", "--print", "--kubernetes.source=none"}, cli.ExitOK, "guard:\n    enabled: false", ""},
		"health without daemon":          {[]string{"health", "--control=/nonexistent/control.sock"}, cli.ExitNoDaemon, "", "cannot reach dnsguard"},
		"status without daemon":          {[]string{"status", "--control=/nonexistent/control.sock"}, cli.ExitNoDaemon, "", "cannot reach dnsguard"},
		"malformed pod":                  {[]string{"log", "--pod=cart"}, cli.ExitUsage, "", "NAMESPACE/NAME"},
		"pod and client":                 {[]string{"log", "--pod=shop/cart", "--client=x"}, cli.ExitUsage, "", "[client pod]"},
		"boolean key":                    {[]string{"check", "--print", "--guard.dryRun"}, cli.ExitOK, "dryRun: true", ""},
		"completion":                     {[]string{"completion", "bash"}, cli.ExitOK, "__start_dnsguard", ""},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			code, out, err := runCLI(t, tt.args...)
			if code != tt.code || !strings.Contains(out, tt.out) || !strings.Contains(err, tt.err) {
				t.Errorf("code %d, output %q, errors %q; want code %d, %q, %q", code, out, err, tt.code, tt.out, tt.err)
			}
			if code == cli.ExitOK && err != "" || code != cli.ExitOK && out != "" {
				t.Errorf("results and errors are mixed: output %q, errors %q", out, err)
			}
		})
	}
}

// Every example in the help must parse, and only "run" lists the configuration keys.
func TestHelp(t *testing.T) {
	for _, cmd := range rootCommand().Commands() {
		for example := range strings.SplitSeq(cmd.Example, "\n") {
			words := strings.Fields(example)
			if len(words) < 2 || words[1] != cmd.Name() {
				t.Fatalf("%s has the example %q", cmd.Name(), example)
			}
			code, out, err := runCLI(t, append(words[1:], "--help")...)
			if code != cli.ExitOK || strings.Contains(out, "--cache.size") != (cmd.Name() == "run") {
				t.Errorf("%s --help: code %d: %s%s", example, code, out, err)
			}
		}
	}
}

func TestVersionJSON(t *testing.T) {
	_, out, _ := runCLI(t, "version", "-o", "json")
	var v map[string]string
	if err := json.Unmarshal([]byte(out), &v); err != nil || v["version"] == "" || v["goversion"] == "" {
		t.Errorf("%v in %q", err, out)
	}
}

// check prints one line per problem, with file, line and key.
func TestCheckReportsAllErrors(t *testing.T) {
	file := writeFile(t, "config.yaml", "listn: [x]\ncache: {size: 1}\nlimits: {inFlight: 0}\n")
	code, _, err := runCLI(t, "check", "--config", file)
	lines := strings.Split(strings.TrimSpace(err), "\n")
	if code != cli.ExitFailure || len(lines) != 3 {
		t.Fatalf("code %d:\n%s", code, err)
	}
	for i, want := range []string{"config.yaml:1: listn:", "config.yaml:2: cache.size:", "config.yaml:3: limits.inFlight:"} {
		if !strings.Contains(lines[i], want) {
			t.Errorf("line %d is %q, want %q in it", i, lines[i], want)
		}
	}
}

//go:build linux && (system || long)

package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"syscall"
	"testing"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// daemonBinary returns the path of dnsguard, which it builds unless the environment names one.
func daemonBinary(t *testing.T) string {
	t.Helper()
	if exe := os.Getenv(testenv.BinaryEnv); exe != "" {
		return exe
	}
	exe, err := testbed.BuildDaemon(t.Context(), "../..", t.TempDir())
	testenv.Must(t, err)
	return exe
}

// install returns a directory that every user can read, with the programs that `make demo` builds.
func install(t *testing.T) string {
	t.Helper()
	testenv.Require(t)
	dir, err := os.MkdirTemp("/tmp", "demo") //nolint:usetesting // only its owner can enter t.TempDir
	testenv.Must(t, err)
	t.Cleanup(func() { os.RemoveAll(dir) })
	for _, args := range [][]string{
		{"go", "build", "-buildvcs=false", "-ldflags=-s -w", "-o", filepath.Join(dir, "bin/demo"), "."},
		{"cp", daemonBinary(t), filepath.Join(dir, "bin/dnsguard")},
		{"chmod", "-R", "a+rX", dir},
	} {
		if out, err := exec.CommandContext(t.Context(), args[0], args[1:]...).CombinedOutput(); err != nil {
			t.Fatalf("%v: %v\n%s", args, err, out)
		}
	}
	return dir
}

// user is a way in which the demo is started.
type user struct {
	attr syscall.SysProcAttr
	want string // a regular expression for the output
}

func users() map[string]user {
	const (
		nobody = 65534
		normal = `(?s)2. Search lists.*3. Truncated answers.*`
		end    = `.*"sudo make demo SCENARIO=hang"[^\n]*\n$`
	)
	return map[string]user{
		"root": {want: `(?s)also runs the cache.\n\n.*` + normal + `4. A CoreDNS pod hangs.*Summary` + end},
		"ordinary user": {
			attr: syscall.SysProcAttr{Credential: &syscall.Credential{Uid: nobody, Gid: nobody}},
			want: normal + `to dnsguard.*Summary.*The eBPF datapath is left out` + end,
		},
		// A process whose ID is not mapped has no capabilities, and cannot create a user namespace.
		"container": {
			attr: syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWUSER},
			want: normal + `4. All CoreDNS pods are down.*Summary.*Without network namespaces` + end,
		},
	}
}

// runDemo checks the demo's output, and returns the result of the process.
func (u user) runDemo(t *testing.T, dir string) error {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "bin/demo")
	cmd.Dir = dir
	cmd.SysProcAttr = &u.attr
	out, err := cmd.CombinedOutput()
	t.Logf("output:\n%s", out)
	if !regexp.MustCompile(u.want).Match(out) {
		t.Errorf("the output does not match %q (%v)", u.want, err)
	}
	return err
}

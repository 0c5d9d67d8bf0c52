//go:build linux && system

package node

import (
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

// confineEnv holds a confinement as JSON. If it is set, the test binary applies the
// limits to itself and executes dnsguard.
const confineEnv = "DNSGUARD_TEST_CONFINE"

// confinement holds the limits under which a process starts.
type confinement struct {
	Exe    string    // the binary to execute
	Procs  string    // path of the cgroup.procs file to join, if any
	NoFile uint64    // RLIMIT_NOFILE, or 0 to inherit it
	Drop   []uintptr // capabilities to drop
}

// on applies the confinement to the dnsguard processes that fn starts.
func (c confinement) on(t *testing.T, n *node, fn func()) {
	t.Helper()
	text, err := json.Marshal(c)
	if err != nil {
		t.Fatal(err)
	}
	exe, env := n.exe, n.env
	n.exe, n.env = "/proc/self/exe", append(slices.Clip(env), confineEnv+"="+string(text))
	defer func() { n.exe, n.env = exe, env }()
	fn()
}

// becomeConfined applies the limits and executes dnsguard. It does not return.
func becomeConfined(text string) {
	fail := func(err error) {
		fmt.Fprintln(os.Stderr, "confine:", err)
		os.Exit(exitFailure)
	}
	var c confinement
	if err := json.Unmarshal([]byte(text), &c); err != nil {
		fail(err)
	}
	if c.Procs != "" {
		if err := os.WriteFile(c.Procs, []byte("0"), 0); err != nil {
			fail(err)
		}
	}
	if c.NoFile != 0 {
		if err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Cur: c.NoFile, Max: c.NoFile}); err != nil {
			fail(err)
		}
	}
	for _, capability := range c.Drop {
		if err := unix.Prctl(unix.PR_CAPBSET_DROP, capability, 0, 0, 0); err != nil {
			fail(err)
		}
	}
	if err := os.Unsetenv(confineEnv); err != nil {
		fail(err)
	}
	fail(syscall.Exec(c.Exe, os.Args, os.Environ()))
}

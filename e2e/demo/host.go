//go:build linux

package main

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"syscall"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// level is how much of dnsguard the host lets the demo show.
type level int

const (
	onLoopback  level = iota // the daemon on high ports
	withoutEBPF              // simulated nodes with the listener and the guard
	withEBPF                 // also the eBPF datapath
)

// nextSteps says what the incidents leave out at a level, and how to see that.
func (l level) nextSteps() string {
	const hang = `"sudo make demo SCENARIO=hang" shows what happens when dnsguard itself fails.`
	return [...]string{
		onLoopback: "Without network namespaces, the conntrack guard and the eBPF datapath are left out: " +
			`run "sudo make demo" on a host or in a privileged container.` + "\nThere, " + hang,
		withoutEBPF: `The eBPF datapath is left out: run "sudo make demo" ` +
			"on a kernel that meets docs/reference/requirements.md.\nThere, " + hang,
		withEBPF: hang,
	}[l]
}

// currentLevel returns the level of this process. exe is the dnsguard binary.
func currentLevel(exe string) level {
	if testbed.Available() != nil || !canMount(exe) {
		return onLoopback
	}
	if testbed.InterceptionAvailable() != nil {
		return withoutEBPF
	}
	return withEBPF
}

// canMount reports whether a process can get files of its own, which AppArmor can forbid even to
// root.
func canMount(exe string) bool {
	ns, err := testbed.NewNamespace("probe")
	if err != nil {
		return false
	}
	_, err = ns.Start(testbed.Command{Path: exe, Args: []string{"version"}, Files: map[string][]byte{"etc/probe": nil}})
	return errors.Join(err, ns.Close()) == nil
}

const (
	// childEnv is set for the process that rerunInUserNamespace starts.
	childEnv = "DNSGUARD_DEMO_CHILD"
	// exitRestricted is that process's exit code if the namespace does not allow enough, as on
	// Ubuntu 24.04.
	exitRestricted = 3
)

// rerunInUserNamespace runs this program again, as root of a new user namespace. ran is false if
// the host does not allow the demo there.
func rerunInUserNamespace(ctx context.Context) (exitCode int, ran bool) {
	child := exec.CommandContext(ctx, "/proc/self/exe", os.Args[1:]...)
	child.Env = append(os.Environ(), childEnv+"=1")
	child.Stdout = os.Stdout
	child.Stderr = os.Stderr
	child.Cancel = func() error { return child.Process.Signal(syscall.SIGTERM) }
	child.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags:  syscall.CLONE_NEWUSER | syscall.CLONE_NEWNET | syscall.CLONE_NEWNS,
		UidMappings: []syscall.SysProcIDMap{{HostID: os.Geteuid(), Size: 1}},
		GidMappings: []syscall.SysProcIDMap{{HostID: os.Getegid(), Size: 1}},
	}
	if err := child.Start(); err != nil {
		return 0, false
	}
	_ = child.Wait() // the child has printed its error
	exitCode = child.ProcessState.ExitCode()
	return exitCode, exitCode != exitRestricted
}

//go:build linux

package testenv

import (
	"bytes"
	"os"
	"os/exec"
	"testing"
	"testing/synctest"
	"time"
)

// The test runs itself in a child process, which is suspended just before it ends.
func TestStalledTestIsInconclusive(t *testing.T) {
	const childEnv = "DNSGUARD_TEST_STALL"
	if os.Getenv(childEnv) != "" {
		checkStalls(t)
		Must(t, exec.CommandContext(t.Context(), "sh", "-c", "kill -STOP $PPID; sleep 1; kill -CONT $PPID").Run())
		return
	}
	exe, err := os.Executable()
	Must(t, err)
	child := exec.CommandContext(t.Context(), exe, "-test.run=^"+t.Name()+"$")
	child.Env = append(os.Environ(), childEnv+"=1")
	out, err := child.CombinedOutput()
	if err == nil || !bytes.Contains(out, []byte(": inconclusive: the host did not run the test")) {
		t.Errorf("the stalled test ended with %v, want it to fail as inconclusive:\n%s", err, out)
	}
}

func TestWaitingIsNoStall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		checkStalls(t)
		time.Sleep(10 * maxStall)
	})
}

func TestOwnLoadIsNoStall(t *testing.T) {
	start := time.Now()
	for _, tt := range []struct {
		name    string
		cpu     time.Duration
		stalled bool
	}{
		{"suspended", 0, true},
		{"starved by other processes", 100 * time.Millisecond, true},
		{"flooding from one thread", 900 * time.Millisecond, false},
		{"flooding from two threads", 2 * time.Second, false},
	} {
		d := Delay{From: start, To: start.Add(time.Second), cpu: tt.cpu}
		if stalled := d.stall() > maxStall; stalled != tt.stalled {
			t.Errorf("%s: stalled is %t (%v), want %t", tt.name, stalled, d.stall(), tt.stalled)
		}
	}
}

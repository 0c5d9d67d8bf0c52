//go:build linux

// Package testenv connects package testbed to package testing. It skips tests whose
// prerequisites are missing, closes testbeds when a test ends, and checks for leaks.
package testenv

import (
	"errors"
	"fmt"
	"os/exec"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/hostenv"
)

// BinaryEnv names the environment variable with the path of a prebuilt dnsguard to test
// instead of the working tree.
const BinaryEnv = "DNSGUARD_TEST_BINARY"

// Require skips the test in short mode, or if the host cannot run a testbed. It also skips in a
// user namespace. Root can create a testbed there, but cannot load eBPF, install the daemon's
// nftables rules, or return to the host's network namespace.
func Require(t testing.TB) {
	t.Helper()
	Long(t)
	if err := available(); err != nil {
		hostenv.Missing(t, err)
	}
}

//nolint:gochecknoglobals // the probe runs once per process
var available = sync.OnceValue(func() error {
	const initialInode = 0xEFFFFFFD // PROC_USER_INIT_INO, fixed since Linux 3.8 (commit 98f842e675f9)
	var ns unix.Stat_t
	if err := unix.Stat("/proc/self/ns/user", &ns); err == nil && ns.Ino != initialInode {
		return errors.New("root outside a user namespace")
	}
	return testbed.Available()
})

// Long skips the test in short mode, which `make test` uses.
func Long(t testing.TB) {
	t.Helper()
	if testing.Short() {
		t.Skip("not in short mode: make check runs it")
	}
}

// Must ends the test on an error. A program that is not installed counts as [hostenv.Missing].
func Must(t testing.TB, err error) {
	t.Helper()
	if errors.Is(err, exec.ErrNotFound) {
		hostenv.Missing(t, err)
	}
	if err != nil {
		t.Fatal(err)
	}
}

// RequireKernel skips the test on kernels older than major.minor.
func RequireKernel(t testing.TB, major, minor int) {
	t.Helper()
	if !HasKernel(t, major, minor) {
		t.Skipf("needs Linux %d.%d", major, minor)
	}
}

// HasKernel reports whether this is Linux major.minor or later.
func HasKernel(t testing.TB, major, minor int) bool {
	t.Helper()
	var u unix.Utsname
	if err := unix.Uname(&u); err != nil {
		t.Fatal(err)
	}
	release := unix.ByteSliceToString(u.Release[:])
	var runningMajor, runningMinor int
	if _, err := fmt.Sscanf(release, "%d.%d", &runningMajor, &runningMinor); err != nil {
		t.Fatalf("release %q: %v", release, err)
	}
	if runningMajor != major {
		return runningMajor > major
	}
	return runningMinor >= minor
}

// RequireSpeed skips a load test under the race detector, whose tenfold slowdown would
// itself cause lost queries.
func RequireSpeed(t testing.TB) {
	t.Helper()
	if Race {
		t.Skip("load tests do not run under the race detector")
	}
}

// New creates a testbed that is closed when the test ends.
func New(t testing.TB) *testbed.Testbed {
	t.Helper()
	Require(t)
	tb, err := testbed.New()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := tb.Close(); err != nil {
			t.Errorf("close the testbed: %v", err)
		}
	})
	return tb
}

// NewNamespace creates an unconnected namespace that is closed when the test ends.
func NewNamespace(t testing.TB, label string) *testbed.Namespace {
	t.Helper()
	Require(t)
	n, err := testbed.NewNamespace(label)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := n.Close(); err != nil {
			t.Errorf("close namespace %s: %v", label, err)
		}
	})
	return n
}

// StartDataplane starts the model of an eBPF dataplane, which ends with the testbed.
func StartDataplane(t testing.TB, tb *testbed.Testbed, c testbed.DataplaneConfig) *testbed.Dataplane {
	t.Helper()
	d, err := tb.StartDataplane(c)
	if errors.Is(err, testbed.ErrNoDataplane) {
		hostenv.Missing(t, err)
	}
	Must(t, err)
	return d
}

// AddPod adds a client pod.
func AddPod(t testing.TB, tb *testbed.Testbed, name string) *testbed.Pod {
	t.Helper()
	p, err := tb.AddPod(name)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

// AddDNS adds fake DNS pods that serve ClusterZone and ExternalZone, and makes them the
// endpoints of kube-dns.
func AddDNS(t testing.TB, tb *testbed.Testbed, names ...string) []*testbed.DNSPod {
	t.Helper()
	var pods []*testbed.DNSPod
	for _, name := range names {
		p, err := tb.AddDNS(t.Context(), name, testbed.ClusterZone(), testbed.ExternalZone())
		if err != nil {
			t.Fatal(err)
		}
		pods = append(pods, p)
	}
	if err := tb.DNS.SetEndpoints(testbed.Endpoints(pods...)...); err != nil {
		t.Fatal(err)
	}
	return pods
}

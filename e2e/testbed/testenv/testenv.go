// Package testenv is what kernel tests need around package lab: the decision
// whether they can run, and a laboratory or namespace that ends with the test.
// It is apart from lab so that the daemon does not link package testing.
package testenv

import (
	"fmt"
	"os"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// RequireEnv names the environment variable that, set to 1, turns the skips of
// Missing into failures. .ci/run sets it.
const RequireEnv = "DNSGUARD_REQUIRE_KERNEL"

// Require skips a test that needs the kernel: in short mode, and where the
// machine cannot hold a laboratory.
func Require(t testing.TB) {
	t.Helper()
	Long(t)
	if err := available(); err != nil {
		Missing(t, err)
	}
}

var available = sync.OnceValue(testbed.Available) //nolint:gochecknoglobals // one answer for a machine

// Long skips the test in short mode, as `make test` runs it: it needs the kernel
// or takes many seconds.
func Long(t testing.TB) {
	t.Helper()
	if testing.Short() {
		t.Skip("not in short mode: make test-all runs it")
	}
}

// Missing skips the test because the machine lacks what err says: for a test
// that needs more than Require checks and has probed it.
func Missing(t testing.TB, err error) {
	t.Helper()
	if os.Getenv(RequireEnv) == "1" {
		t.Fatalf("%s=1 forbids to skip: %v", RequireEnv, err)
	}
	t.Skipf("missing: %v", err)
}

// RequireKernel skips the test on Linux before major.minor, which lacks what it
// tests.
func RequireKernel(t testing.TB, major, minor int) {
	t.Helper()
	var u unix.Utsname
	if err := unix.Uname(&u); err != nil {
		t.Fatal(err)
	}
	release := unix.ByteSliceToString(u.Release[:])
	var is, sub int
	if _, err := fmt.Sscanf(release, "%d.%d", &is, &sub); err != nil {
		t.Fatalf("release %q: %v", release, err)
	}
	if is < major || is == major && sub < minor {
		t.Skipf("needs Linux %d.%d, this is %s", major, minor, release)
	}
}

// RequireSpeed skips a test of losses under load in a run with the race
// detector: it makes everything ten times slower, and the same test runs
// without it.
func RequireSpeed(t testing.TB) {
	t.Helper()
	if race {
		t.Skip("the race detector is on: a load says nothing")
	}
}

// New builds a laboratory for the test.
func New(t testing.TB) *testbed.Testbed {
	t.Helper()
	Require(t)
	l, err := testbed.New()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := l.Close(); err != nil {
			t.Errorf("close the laboratory: %v", err)
		}
	})
	return l
}

// NewNamespace makes a lone namespace for the test.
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

// AddPod adds a client pod.
func AddPod(t testing.TB, l *testbed.Testbed, name string) *testbed.Pod {
	t.Helper()
	p, err := l.AddPod(name)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

// AddDNS adds pods with stand-in CoreDNS for the cluster's and the external
// zone, and makes them the endpoints of the DNS Service.
func AddDNS(t testing.TB, l *testbed.Testbed, names ...string) []*testbed.DNSPod {
	t.Helper()
	var pods []*testbed.DNSPod
	for _, name := range names {
		p, err := l.AddDNS(t.Context(), name, testbed.ClusterZone(), testbed.ExternalZone())
		if err != nil {
			t.Fatal(err)
		}
		pods = append(pods, p)
	}
	if err := l.DNS.SetEndpoints(testbed.Endpoints(pods...)...); err != nil {
		t.Fatal(err)
	}
	return pods
}

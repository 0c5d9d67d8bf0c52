//go:build linux && (system || long)

package main

import (
	"os/exec"
	"testing"
	"time"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/hostenv"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// shortOptions builds the programs and returns options for a measurement of two seconds.
func shortOptions(t *testing.T) options {
	t.Helper()
	testenv.Require(t)
	o := options{warmup: time.Second, duration: 2 * time.Second, seed: 1, seeds: 1}
	_, err := exec.LookPath("iptables")
	if err != nil {
		hostenv.Missing(t, err)
	}
	o.glibc, err = testbed.Glibc.Compile(t.Context(), t.TempDir())
	if err != nil {
		hostenv.Missing(t, err)
	}
	o.coredns, err = testbed.BuildTool(t.Context(), "../..", "e2e/tools/coredns")
	if err != nil {
		t.Fatal(err)
	}
	return o
}

func startNode(t *testing.T, o options, s scenario, v variant) *node {
	t.Helper()
	n, err := newNode(t.Context(), o, s, v, o.seed)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(n.close)
	return n
}

package testbed

import (
	"context"
	"io"
	"net/netip"
)

// RoleEnv names the environment variable that makes the test binary, started
// as a child, play a role instead of running tests.
const RoleEnv = "DNSGUARD_LAB_TEST_ROLE"

// PlayAct plays the last act of the incident alone.
func PlayAct(ctx context.Context, out io.Writer, exe string) error {
	a := &act{story: &story{out: out}, title: "act", mode: whole, victim: "dns-a"}
	return a.perform(ctx, exe)
}

// Daemon is dnsguard on a laboratory's node.
type Daemon struct{ *daemon }

// StartDaemon starts all of it, and returns when it is ready.
func StartDaemon(ctx context.Context, exe string, l *Testbed) (Daemon, error) {
	d, err := startDaemon(ctx, exe, l, whole)
	return Daemon{d}, err
}

// Tell has its cluster say that the DNS Service has these endpoints.
func (d Daemon) Tell(endpoints ...netip.AddrPort) error { return d.tell(endpoints...) }

// Stop ends it in order.
func (d Daemon) Stop() error { return d.stop() }

//go:build linux && system

package node

import (
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// maxPause is the longest pause of a daemon that is no longer slow.
const maxPause = 20 * time.Second

// pauses returns how often the watchdog has paused interception.
func (d *daemon) pauses() int { return strings.Count(d.log.String(), "did not keep up") }

// expectReady fails the test unless /readyz succeeds, with or without warnings.
func (d *daemon) expectReady() {
	d.t.Helper()
	if body := d.get("/readyz"); !strings.HasPrefix(body, "ok") {
		d.t.Fatalf("/readyz: %s", body)
	}
}

// An unready daemon would stall a rollout, although its node has working DNS.
func TestNodeStartsOnBusyCore(t *testing.T) {
	testenv.RequireSpeed(t)
	core, n := newBusyCore(t), newCoreDNSNode(t, testbed.KubeadmCorefile)
	start, d := time.Now(), n.launch("a", intercepting(n)...)
	defer d.stop()
	d.signal(syscall.SIGSTOP) // so that no thread escapes the confinement
	defer core.starve(d)()
	d.signal(syscall.SIGCONT)
	d.awaitReady()
	t.Logf("ready after %v and %d pauses", time.Since(start), d.pauses())

	d.freeze() // the startup does not always cause a pause
	d.awaitWarning("daemon-slow")
	d.expectReady()
}

// freeze stops the daemon for long enough to cause a pause.
func (d *daemon) freeze() {
	d.t.Helper()
	d.signal(syscall.SIGSTOP)
	time.Sleep(heartbeatTimeout * 6 / 10)
	d.signal(syscall.SIGCONT)
}

func TestNodeReturnsUnderCPULimit(t *testing.T) {
	testenv.RequireSpeed(t)
	t.Parallel()
	withControl(t, func(t *testing.T, guarded bool) {
		group, n := testenv.NewCPUGroup(t), newCoreDNSNode(t, testbed.KubeadmCorefile)
		d := n.startIf(guarded)
		defer n.bystanders(3 * time.Second)()
		if !guarded {
			return
		}
		must(t, group.Add(d.proc.Pid()))
		must(t, group.Throttle(10*time.Millisecond, 100*time.Millisecond))
		d.freeze()
		start := time.Now()
		d.awaitWarning("daemon-slow")
		awaitWithin(t, maxPause, "interception to resume", func() bool {
			time.Sleep(200 * time.Millisecond)
			d.expectReady()
			return n.intercepted(n.pod, clusterIP4)
		})
		t.Logf("intercepting again after %v", time.Since(start))
	})
}

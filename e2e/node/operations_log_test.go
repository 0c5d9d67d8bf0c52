//go:build linux && (system || long)

package node

import (
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/internal/finding"
)

const (
	stuckWarning = `level=WARN msg="still not ready"`
	// settleTime covers the daemon's first periodic checks, which can warn after it has become
	// ready.
	settleTime = 3 * time.Second
)

// timedWarning matches the warnings that follow from a timeout, and so are correct on a stalled
// host.
var timedWarning = regexp.MustCompile(`code=(daemon-slow|upstream-down|node-cut-off|` +
	`socket-unavailable subject=http|fail-open-failed subject=probe|listener-unavailable .*timeout)`)

// A first start, a restart after a stop or a crash, and a clean stop log no warning.
func TestHealthyStartLogsNoWarning(t *testing.T) {
	t.Parallel()
	for name, mode := range map[string][]string{
		"none":         guardOnly(),
		"observe":      {observeMode},
		"link-local":   {"intercept: {mode: link-local}"},
		"without eBPF": {linkLocalOnly},
		"cluster-ip":   nil,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := newHealthyNode(t)
			settings := append(intercepting(n), mode...)
			ends := []func(*daemon){(*daemon).stop, (*daemon).kill, (*daemon).stop}
			for i, end := range ends {
				launched := time.Now()
				d := n.start("a", settings...)
				if realTime || i == len(ends)-1 { // the gate waits only once
					time.Sleep(settleTime)
				}
				end(d)
				d.checkNoWarning(launched)
			}
		})
	}
}

// A daemon that starts while its predecessor still has the node and the HTTP port logs no warning.
func TestHandoverLogsNoWarning(t *testing.T) {
	t.Parallel()
	n := newHealthyNode(t)
	launched := time.Now()
	first := n.launchRelease("first", httpPort)
	n.awaitReadyPod("first")

	second := n.launchRelease("second", httpPort)
	second.awaitLog("node-locked")
	first.stop()
	n.awaitReadyPod("second")
	second.stop()

	first.checkNoWarning(launched)
	second.checkNoWarning(launched)
}

// newHealthyNode returns a node on which the daemon can read the Corefile and drop its
// capabilities.
func newHealthyNode(t *testing.T) *node {
	t.Helper()
	n := newNode(t)
	n.corefile = testbed.KubeadmCorefile
	n.useReleaseBuild()
	return n
}

// checkNoWarning fails the test for each warning or error in the log, unless a slow host explains
// it.
func (d *daemon) checkNoWarning(launched time.Time) {
	d.t.Helper()
	slowStart := time.Since(launched) >= finding.StuckAfter
	for line := range strings.Lines(d.log.String()) {
		switch {
		case slowStart && strings.Contains(line, stuckWarning):
		case !realTime && timedWarning.MatchString(line):
		case strings.Contains(line, "level=WARN"), strings.Contains(line, "level=ERROR"):
			d.t.Errorf("logged: %s", line)
		}
	}
}

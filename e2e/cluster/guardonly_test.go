//go:build linux && long

package cluster

import (
	"context"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/dnsguard/dnsguard/e2e/kubelab"
)

// TestGuardOnly installs presets/guard-only.yaml with the install guide's commands. dnsguard must
// become ready, add nothing to the node's network, and free a client in the incident of
// TestIncident. It must neither listen for queries nor watch all Services.
func TestGuardOnly(t *testing.T) {
	w := realTimeFixture(t)
	t.Cleanup(func() {
		w.shell("helm uninstall dnsguard -n kube-system --ignore-not-found --cascade=foreground --wait")
		w.apply(manifest(t))
		w.kubectl("-n", "kube-system", "rollout", "status", "ds/dnsguard")
	})
	w.removeFromNodes()
	otherWatches := w.watchesOnAllServices()

	w.runDocumented(fromFile(guideCommand(t, "start/install.md", "The conntrack guard alone", "guard-only.yaml")))
	if got := w.releasesOn(w.with); got != "dnsguard=True " {
		t.Fatalf("the pods on %s are %q, want one that is ready", w.with.Name, got)
	}

	control := startMesh(t, w.without.pod)
	hangs := w.endpointOf(w.without, "app=client", control)
	guarded := w.startMeshPinnedTo(hangs, "app=client")
	w.checkIncident(hangs, control, map[string]*meshClient{"guarded only": guarded})
	w.expectCleanNode(w.with)

	if got := w.watchesOnAllServices(); got > otherWatches {
		t.Errorf("the API server has %d watches on all Services, and had %d without dnsguard", got, otherWatches)
	}
	// ss also lists a health check's UDP socket while that is being connected.
	w.await("dnsguard to listen only for HTTP", func(context.Context) error {
		if got := w.listeningSockets(); len(got) != 1 || !strings.Contains(got[0], ":9453 ") {
			return fmt.Errorf("its sockets are %q", got)
		}
		return nil
	})
	w.checkNode(w.with.Name, 2, `needs a node on which dnsguard intercepts queries`)
}

var serviceWatchSeries = regexp.MustCompile(
	`(?m)^apiserver_longrunning_requests\{.*resource="services",scope="cluster",.*verb="WATCH".*\} (\d+)$`)

// watchesOnAllServices returns how many such watches the API server has, including kube-proxy's.
func (w *fixture) watchesOnAllServices() int {
	w.t.Helper()
	series := serviceWatchSeries.FindStringSubmatch(w.kubectl("get", "--raw", "/metrics"))
	if series == nil {
		w.t.Fatalf("no metric of the API server matches %v", serviceWatchSeries)
	}
	count, err := strconv.Atoi(series[1])
	w.must(err)
	return count
}

// listeningSockets returns a line of ss for each TCP or UDP socket on which dnsguard listens.
func (w *fixture) listeningSockets() (sockets []string) {
	w.t.Helper()
	_, pid := w.guard()
	out, err := kubelab.Output(w.timeout(), w.with.Namespace, "ss", "--listening", "--numeric", "--tcp", "--udp", "--processes")
	w.must(err)
	for line := range strings.Lines(out) {
		if strings.Contains(line, fmt.Sprintf("pid=%d,", pid)) {
			sockets = append(sockets, line)
		}
	}
	return sockets
}

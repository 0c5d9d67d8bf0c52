//go:build linux && long

package cluster

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/dnsguard/dnsguard/e2e/kubelab"
	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/internal/util/ctxtime"
)

// TestFlap fails the readiness probe of a CoreDNS pod that keeps answering. Another Service changes
// meanwhile, so kube-proxy follows up to its minSyncPeriod later than the guard. A bypassed pod may
// lose only the query that is in flight when either of them purges the endpoint's flows.
func TestFlap(t *testing.T) {
	const (
		flaps   = 7
		seconds = 6  // per flap
		rate    = 20 // so that one query is in flight at most
	)
	w := realTimeFixture(t)
	w.probeCoreDNSEachSecond()
	w.must(w.SetResolverFaults(testbed.Faults{Delay: 20 * time.Millisecond}))
	defer func() { w.must(w.SetResolverFaults(testbed.Faults{})) }()
	w.kubectl("create", "service", "clusterip", "busy", "--tcp=80")
	defer w.kubectl("delete", "service", "busy")
	coreDNS := w.netns(w.without, dnsLabel)
	coreDNSPod := "pod/" + w.podOn(w.without, dnsLabel).Metadata.Name

	var background errgroup.Group
	defer func() { w.must(background.Wait()) }()
	for name, client := range map[string]struct {
		pod     *testbed.Namespace
		maxLost int
	}{
		"control":  {w.without.pod, flaps},
		"bypassed": {w.netns(w.with, "app=excluded"), 2 * flaps},
		"cached":   {w.with.pod, 0},
	} {
		load := testbed.Load{
			Server:  kubelab.DNS4,
			Rate:    rate,
			Queries: flaps * seconds * rate,
			Names:   []string{name + ".uncached.example.com."},
			Unique:  true,
		}
		background.Go(func() error {
			result, err := load.Run(t.Context(), client.pod)
			t.Logf("%s: %v", name, result)
			if err == nil && result.Failed() > client.maxLost {
				t.Errorf("%s: %d queries were lost, want at most %d", name, result.Failed(), client.maxLost)
			}
			return err
		})
	}
	flapping, stop := context.WithCancel(t.Context())
	defer stop()
	background.Go(func() error { return w.keepChanging(flapping, "service/busy") })

	setReady := func(ready bool, rules string) {
		next := time.After(seconds * time.Second / 2)
		_, err := coreDNS.Run(t.Context(), rules+"\n", "nft", "-f", "-")
		w.must(err)
		w.kubectl("-n", "kube-system", "wait", fmt.Sprint("--for=condition=Ready=", ready), coreDNSPod)
		<-next
	}
	for range flaps {
		setReady(false, `table inet flap { chain input {
			type filter hook input priority 0; tcp dport 8181 reject with tcp reset
		}; }`)
		setReady(true, "delete table inet flap")
	}

	log := w.kubectl("-n", "kube-system", "logs", "--since=1m", w.podOn(w.with, guardLabel).Metadata.Name)
	if !strings.Contains(log, "not_serving") {
		t.Errorf("the guard was never ahead of kube-proxy:\n%s", log)
	}
}

// probeCoreDNSEachSecond makes the readiness of CoreDNS's pods follow their probes within a second,
// until the test ends.
func (w *fixture) probeCoreDNSEachSecond() {
	rollOut := func(args ...string) {
		w.kubectl(append([]string{"-n", "kube-system"}, args...)...)
		w.kubectl("-n", "kube-system", "rollout", "status", "deploy/coredns")
		w.spreadCoreDNS()
	}
	const container = `{name: coredns, readinessProbe: {periodSeconds: 1, failureThreshold: 1}}`
	rollOut("patch", "deploy/coredns", "-p", "spec: {template: {spec: {containers: ["+container+"]}}}")
	w.t.Cleanup(func() { rollOut("rollout", "undo", "deploy/coredns") })
}

// keepChanging changes a Service's port about twice a second until ctx is done.
func (w *fixture) keepChanging(ctx context.Context, service string) error {
	for port := 1000; ctxtime.Sleep(ctx, 400*time.Millisecond); port++ {
		patch := fmt.Sprintf(`{"spec": {"ports": [{"port": %d}]}}`, port)
		if _, err := w.Kubectl(w.t.Context(), "patch", service, "--type=merge", "-p", patch); err != nil {
			return err
		}
	}
	return nil
}

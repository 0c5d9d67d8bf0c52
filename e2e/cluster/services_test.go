package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/kubelab"
	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// TestManyServices measures what 10,000 Services add to the daemon's peak resident memory, for
// docs/reference.md. It uses its own cluster, because they would slow down the other tests.
func TestManyServices(t *testing.T) {
	if !*record {
		t.Skip("only with -record")
	}
	testenv.Require(t)
	w := newFixture(t, "")
	t.Cleanup(func() { w.must(w.Close()) })
	peakAfterRestart := func() (mib float64) {
		w.rollGuard()
		w.await("the initial list of Services", func(ctx context.Context) error {
			reply, err := testbed.Query(ctx, w.with.pod, "udp", kubelab.DNS4, apiName, dns.TypeA)
			if err == nil && (len(reply.Answer) == 0 || reply.Answer[0].Header().Ttl <= 2) {
				err = errors.New("the TTL is still limited to 2 s")
			}
			return err
		})
		_, pid := w.guard()
		status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
		w.must(err)
		_, peak, _ := strings.Cut(string(status), "VmHWM:")
		_, err = fmt.Sscan(peak, &mib)
		w.must(err)
		return mib / 1024
	}
	before := peakAfterRestart()

	// Headless Services need no addresses or kube-proxy rules, and cost dnsguard the same.
	const batches, batchSize = 10, 1000
	var creating sync.WaitGroup // each kubectl is rate-limited
	for batch := range batches {
		objects := fmt.Appendf(nil, "---\n{apiVersion: v1, kind: Namespace, metadata: {name: team-%d}}\n", batch)
		for i := range batchSize {
			objects = fmt.Appendf(objects, "---\n{apiVersion: v1, kind: Service, metadata: {namespace: team-%d, name: backend-%d}, "+
				"spec: {clusterIP: None, ports: [{name: http, port: 80}, {name: metrics, port: 9090}]}}\n", batch, i)
		}
		file := filepath.Join(t.TempDir(), "services.yaml")
		w.must(os.WriteFile(file, objects, 0o600))
		creating.Go(func() {
			if _, err := w.Kubectl(t.Context(), "create", "--save-config", "--validate=false", "-f", file); err != nil {
				t.Error(err)
			}
		})
	}
	creating.Wait()
	after := peakAfterRestart()
	t.Logf("peak resident memory: %.1f MiB, and %.1f MiB with %d more Services", before, after, batches*batchSize)
	if after-before > 20 {
		t.Error("the Services cost more than 20 MiB")
	}
}

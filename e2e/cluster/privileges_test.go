//go:build linux && long

package cluster

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/kubelab"
)

// TestCapabilities checks that, under containerd, the manifest's daemon serves as a user other than
// root and with NET_ADMIN alone.
func TestCapabilities(t *testing.T) {
	w := sharedFixture(t)
	threads, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/status", w.process(w.with, guardLabel)))
	if err != nil || len(threads) == 0 {
		t.Fatal("no threads", err)
	}
	for _, file := range threads {
		text, err := os.ReadFile(file)
		w.must(err)
		for _, want := range []string{"Uid:\t65532\t65532\t65532\t65532\n", "CapPrm:\t0000000000001000\n", "CapEff:\t0000000000001000\n"} {
			if !strings.Contains(string(text), want) {
				t.Fatalf("%s lacks %q:\n%s", file, want, text)
			}
		}
	}
	hits := func() float64 { return w.metric(w.metricsPath(w.with), "dnsguard_cache_hits_total") }
	before := hits()
	for _, network := range []string{"udp", "udp", "tcp"} {
		w.answer(w.with, "pod", network, kubelab.DNS4, apiName, dns.TypeA)
	}
	if got := hits() - before; got < 2 {
		t.Errorf("%v cache hits, want at least 2", got)
	}
	// Anything else that needed root would be a warning.
	if ready := w.kubectl("-n", "kube-system", "exec", "ds/dnsguard", "--", "dnsguard", "health", "--ready"); strings.TrimSpace(ready) != "ok" {
		t.Errorf("/readyz: %s", ready)
	}
}

package corefile

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

const serviceName = "cart.default.svc.cluster.local"

func readTestdata(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("testdata", name))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func isUncached(t *testing.T, c Corefile, name string) bool {
	t.Helper()
	wire, err := wireName(name)
	if err != nil {
		t.Fatal(err)
	}
	uncached, _ := c.Uncached("cluster.local").Match(wire)
	return uncached
}

// In testdata/caches, each Corefile's comment says what CoreDNS caches in the namespace "default",
// which the first server block serves. TestWhatCoreDNSCaches in e2e/node checks those comments.
func TestCaches(t *testing.T) {
	for text := range strings.SplitSeq(readTestdata(t, "caches"), "\n\n") {
		want, _, _ := strings.Cut(text, "\n")
		c := mustParse(t, text)
		for _, kind := range []string{"success", "denial"} {
			if got := c[0].Caches(kind, serviceName); got != strings.Contains(want, kind) {
				t.Errorf("Caches(%s) = %v for:\n%s", kind, got, text)
			}
		}
		if got := isUncached(t, c, serviceName); got == strings.Contains(want, "success") {
			t.Errorf("Uncached = %v for:\n%s", got, text)
		}
	}
}

func TestUncachedByDistribution(t *testing.T) {
	for name, c := range distributions(t) {
		if got := isUncached(t, c, serviceName); got != (name == "kubeadm") {
			t.Errorf("%s: Uncached = %v", name, got)
		}
	}
}

func TestUncached(t *testing.T) {
	const root = ". {\nkubernetes cluster.local prod.example\n"
	for _, tt := range []struct {
		text, name string
		want       bool
	}{
		{root + "cache 30 cluster.local\n}", serviceName, false},
		{root + "cache 30 cluster.local\n}", "cart.default.svc.prod.example", true},
		{root + "}", "www.example.com", false},
		{root + "forward . {$UPSTREAM}\n}", serviceName, true},

		// In doubt.
		{root + "cache {$TTL}\n}", serviceName, false},
		{root + "cache 30 {%ZONE%}\n}", serviceName, false},
		{root + "cache {\ndisable success {$ZONE}\n}\n}", serviceName, false},
		{root + "cache {\ndisable success\ndisable {$KIND} example.com\n}\n}", serviceName, false},
		{root + "}\n{$ZONE} {\ncache\n}", serviceName, false},
		{root + "}\n.:5353 {\ncache\nforward . 127.0.0.1\n}", serviceName, false},
	} {
		if got := isUncached(t, mustParse(t, tt.text), tt.name); got != tt.want {
			t.Errorf("%s: Uncached = %v for:\n%s", tt.name, got, tt.text)
		}
	}
}

package migrate

import (
	"testing"

	"github.com/dnsguard/dnsguard/internal/corefile"
)

func TestClusterDomainOf(t *testing.T) {
	for name, tt := range map[string]struct{ text, want string }{
		"plugin before block": {"example {\nkubernetes k8s.example\n}", "k8s.example"},
		"reverse zone first":  {". {\nkubernetes in-addr.arpa k8s.example\n}", "k8s.example"},
		"zone of the block":   {"k8s.example {\nkubernetes\n}", "k8s.example"},
		"stub zone first":     {"corp {\nforward . 10.0.0.1\n}\n. {\nkubernetes k8s.example\n}", "k8s.example"},
		"only the root":       {". {\nkubernetes\n}", defaultDomain},
	} {
		c, err := corefile.Parse("Corefile", corefile.Files{"Corefile": tt.text})
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		if got := clusterDomainOf(c); got != tt.want {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
	}
}

package migrate

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/dnsguard/dnsguard/internal/corefile"
)

func TestClusterDomainOf(t *testing.T) {
	for name, tt := range map[string]struct{ text, want string }{
		"plugin before block": {"example {\nkubernetes k8s.example\n}", "k8s.example"},
		"reverse zone first":  {". {\nkubernetes in-addr.arpa k8s.example\n}", "k8s.example"},
		"networks first":      {". {\nkubernetes 10.0.0.0/8 fd00::/8 k8s.example\n}", "k8s.example"},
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

// home.arpa is for private networks (RFC 8375), and is not a reverse zone.
func TestClusterDomainUnderArpa(t *testing.T) {
	const domain = "cluster.home.arpa"
	want := cluster{replace: []string{"cluster.local", "cluster.example"}}.plan(t)
	want.Config.ClusterDomain = domain
	got := cluster{replace: []string{"cluster.local", domain}}.plan(t)
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

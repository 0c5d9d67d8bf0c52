package settings

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/dnsguard/dnsguard/internal/config"
	"github.com/dnsguard/dnsguard/internal/kube"
)

func TestBypassReason(t *testing.T) {
	const autopath = ". {\nautopath @kubernetes\n}"
	for name, tt := range map[string]struct {
		node                       Host
		corefile, annotation, want string
	}{
		"no Corefile":         {},
		"cacheable Corefile":  {corefile: ". {\nkubernetes\n}"},
		"switched off":        {annotation: "false", want: `intercept: "false"`},
		"autopath":            {corefile: autopath, want: "Corefile:2: plugin autopath"},
		"autopath overridden": {corefile: autopath, annotation: "true"},
		"malformed Corefile":  {corefile: "\n. {", want: "Corefile:2: block is not closed"},
		"Antrea and autopath": {node: Host{antrea: true}, corefile: autopath, want: "DNS responses; Corefile:2"},
		"Antrea overridden":   {node: Host{antrea: true}, annotation: "true"},
		"Cilium":              {node: Host{Dataplane: Cilium}, want: "does not cache under Cilium"},
		"Calico eBPF":         {node: Host{Dataplane: CalicoEBPF}, want: "does not cache under Calico's eBPF dataplane"},
		"Cilium overridden":   {node: Host{Dataplane: Cilium}, annotation: "true", want: "is ignored"},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			if tt.corefile != "" {
				if err := os.WriteFile(filepath.Join(dir, "Corefile"), []byte(tt.corefile), 0o600); err != nil {
					t.Fatal(err)
				}
			}
			tt.node.coreDNS = readCoreDNS(dir)
			got := notIntercepted(config.Default(), &kube.State{DNS: &kube.DNSService{Intercept: tt.annotation}}, tt.node)
			if !strings.Contains(got, tt.want) || tt.want == "" && got != "" {
				t.Errorf("got %q, want %q", got, tt.want)
			}
		})
	}
}

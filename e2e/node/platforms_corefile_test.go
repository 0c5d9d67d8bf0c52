//go:build linux && system

// Guarantee: a harmless line in the Corefile costs nothing, and no file hides a harmful one.

package node

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/internal/corefile"
)

// coreDNSSource returns a file of the pinned CoreDNS.
func coreDNSSource(t *testing.T, name string) string {
	t.Helper()
	tool(t, "e2e/tools/coredns") // downloads the module
	list := exec.CommandContext(t.Context(), "go", "list", "-m", "-f", "{{.Dir}}", "github.com/coredns/coredns")
	list.Dir = filepath.Join(root, "e2e/tools")
	dir, err := list.Output()
	must(t, err)
	text, err := os.ReadFile(filepath.Join(strings.TrimSpace(string(dir)), name))
	must(t, err)
	return string(text)
}

// An unclassified plugin turns the cache off on every node, so an upgrade of the pinned CoreDNS
// must not add one.
func TestEveryCoreDNSPluginIsClassified(t *testing.T) {
	t.Parallel()
	var plugins int
	for line := range strings.Lines(coreDNSSource(t, "plugin.cfg")) {
		name, _, ok := strings.Cut(line, ":")
		if !ok || strings.HasPrefix(line, "#") {
			continue
		}
		plugins++
		c := corefile.Corefile{{Body: []corefile.Directive{{Words: []string{name}}}}}
		if errors.Is(c.CheckCacheable(), corefile.ErrUnknownPlugin) {
			t.Errorf("%s is not classified in internal/corefile/allowlist.go", name)
		}
	}
	if plugins == 0 {
		t.Error("plugin.cfg lists no plugin")
	}
}

// An unclassified option ends direct forwarding. The options are taken from the block in each
// plugin's description of its syntax.
func TestEveryCoreDNSOptionIsClassified(t *testing.T) {
	t.Parallel()
	for _, plugin := range []string{"forward", "cache"} {
		syntax := regexp.MustCompile(`(?s)\n` + plugin + ` [^\n]*\.\.\.\]? \{\n(.*?)\n\}`)
		options := syntax.FindStringSubmatch(coreDNSSource(t, "plugin/"+plugin+"/README.md"))
		if options == nil {
			t.Fatalf("found no options of %s", plugin)
		}
		for option := range strings.Lines(options[1]) {
			text := ". {\n" + plugin + " . {\n" + strings.Fields(option)[0] + "\n}\nforward .\n}"
			c, err := corefile.Parse("Corefile", corefile.Files{"Corefile": text})
			must(t, err)
			if why := c.ServiceOnly(nil).All; strings.Contains(why, "unknown option") {
				t.Errorf("%s: classify it in internal/corefile/serviceonly.go", why)
			}
		}
	}
}

func TestHarmlessCorefileLines(t *testing.T) {
	t.Parallel()
	for name, line := range map[string]string{
		"none":            "",
		"shed":            "shed",
		"Tencent Cloud's": "template ANY HINFO . {\nrcode NXDOMAIN\n}",
		"acl for TXT":     "acl {\nblock type TXT\n}",
		"label in log":    "metadata\nlog . {/kubernetes/client-namespace}",
		"GCP's metadata":  "rewrite name exact metadata metadata.cloud.test",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := newCoreDNSNode(t, withPlugin(line))
			d := n.startCache()
			n.awaitCut(serviceName("org"))
			pod := resolvingPod{Pod: n.pod, namespace: "default"}
			want := map[string]string{"a.echo": "EAI_NONAME", "cart": "10.96.7.5", "api.example.com": "192.0.2.2"}

			// These may get NXDOMAIN, which must not become the answer for other types, or a cut.
			for _, name := range []string{serviceName("cart"), serviceName("echo"), "svc.cluster.local.", "api.example.com."} {
				n.reply("udp", clusterIP4, name, dns.TypeHINFO)
			}
			d.prime(func() { n.expectLookups(pod, clusterIP4, want) })
			d.awaitKernelHit(func() { n.resolveA(clusterIP4, serviceName("cart")) })
			n.awaitCut("com.cluster.local.")

			n.crashDNS()
			d.awaitTotalOutage()
			n.expectLookups(pod, clusterIP4, map[string]string{"echo": "10.96.7.1 fd00:10:96::7:1", "db.pay": "10.96.7.6"})
		})
	}
}

// This is what dnsguard reads if the chart value corefile names the wrong ConfigMap first.
func TestWrongCorefileFailsTheCheck(t *testing.T) {
	t.Parallel()
	n := newCoreDNSNodeWithoutPods(t, "")
	n.corefile = withPlugin("acl example.com {\nblock net " + n.pod.IP4.String() + "/32\n}")
	n.startCoreDNS()
	n.corefile = "# Add custom CoreDNS configuration here.\n"
	d := n.startCache()
	d.awaitWarning("has no kubernetes plugin")
	for range 10 {
		if got, _ := n.resolveA(clusterIP4, "api.example.com."); got != "REFUSED" {
			t.Fatalf("the blocked name got %s", got)
		}
	}
}

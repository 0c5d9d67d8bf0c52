//go:build linux && system

// Guarantee: a harmless line in the Corefile costs nothing, and no file hides a harmful one.

package node

import (
	"errors"
	"io/fs"
	"maps"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/internal/corefile"
)

// coreDNSSource returns the source tree of the pinned CoreDNS.
func coreDNSSource(t *testing.T) fs.FS {
	t.Helper()
	tool(t, "e2e/tools/coredns") // downloads the module
	list := exec.CommandContext(t.Context(), "go", "list", "-m", "-f", "{{.Dir}}", "github.com/coredns/coredns")
	list.Dir = filepath.Join(root, "e2e/tools")
	dir, err := list.Output()
	must(t, err)
	return os.DirFS(strings.TrimSpace(string(dir)))
}

func readSource(t *testing.T, source fs.FS, name string) string {
	t.Helper()
	text, err := fs.ReadFile(source, name)
	must(t, err)
	return string(text)
}

// coreDNSPlugins maps the name of each plugin to its package, which is normally below plugin/.
func coreDNSPlugins(t *testing.T, source fs.FS) map[string]string {
	t.Helper()
	plugins := map[string]string{}
	for line := range strings.Lines(readSource(t, source, "plugin.cfg")) {
		name, pkg, ok := strings.Cut(strings.TrimSpace(line), ":")
		if ok && !strings.HasPrefix(line, "#") {
			plugins[name] = pkg
		}
	}
	if len(plugins) == 0 {
		t.Fatal("plugin.cfg lists no plugin")
	}
	return plugins
}

// checkPlugin returns the result of the Corefile check for a plugin without options.
func checkPlugin(name string) error {
	return corefile.Corefile{{Body: []corefile.Directive{{Words: []string{name}}}}}.CheckCacheable()
}

// An unclassified plugin turns the cache off on every node, so an upgrade of the pinned CoreDNS
// must not add one.
func TestEveryCoreDNSPluginIsClassified(t *testing.T) {
	t.Parallel()
	for name := range coreDNSPlugins(t, coreDNSSource(t)) {
		if errors.Is(checkPlugin(name), corefile.ErrUnknownPlugin) {
			t.Errorf("%s is not classified in internal/corefile/allowlist.go", name)
		}
	}
}

// readsClient matches Go code that reads the client's address, subnet or metadata. CoreDNS's
// packages replacer and expression do that for their callers.
var readsClient = regexp.MustCompile(`\.(IP|Port|Family|RemoteAddr)\(\)|EDNS0_SUBNET|metadata\.(ValueFuncs?|Labels)\(|/pkg/(replacer|expression)"`)

// clientReaders lists the files that match readsClient, in allowed plugins and in the code that
// plugins share, and says why each is safe.
var clientReaders = map[string]string{
	"acl/acl.go":                     "the check rejects net",
	"cache/cache.go":                 "only wraps the ResponseWriter",
	"cache/handler.go":               "reads zone/wildcard, and passes metadata on to a refresh",
	"dns64/dns64.go":                 "the check rejects it without allow_ipv4 if there are two IP families",
	"dnstap/handler.go":              "only logs",
	"dnstap/setup.go":                "only logs",
	"dnstap/writer.go":               "only logs",
	"file/file.go":                   "only logs",
	"file/notify.go":                 "checks the source of a NOTIFY, which is not cached",
	"forward/dnstap.go":              "only logs",
	"geoip/geoip.go":                 "only provides metadata",
	"kubernetes/autopath.go":         "the check rejects autopath",
	"kubernetes/metadata.go":         "only provides metadata",
	"local/local.go":                 "only logs",
	"log/json.go":                    "only logs",
	"log/log.go":                     "only logs",
	"log/setup.go":                   "only logs",
	"loop/loop.go":                   "only logs",
	"metadata/provider.go":           "only stores metadata",
	"metrics/vars/report.go":         "only counts",
	"pkg/expression/expression.go":   "its callers are listed",
	"pkg/proxyproto/tlv_listener.go": "the check rejects proxyproto",
	"pkg/replacer/replacer.go":       "its callers are listed",
	"plugin.go":                      "only wraps the ResponseWriter",
	"rewrite/edns0.go":               "the check rejects edns0",
	"rewrite/name_metadata.go":       "the check rejects metadata labels",
	"template/template.go":           "the check rejects .Remote, .Meta, var and expr",
	"trace/trace.go":                 "only traces",
}

// An allowed plugin can gain an option that depends on the client, as rewrite did in CoreDNS 1.15.
// Pods would then get each other's answers.
func TestEveryReadOfTheClientIsClassified(t *testing.T) {
	t.Parallel()
	source := coreDNSSource(t)
	plugins, err := fs.Sub(source, "plugin")
	must(t, err)
	rejected := map[string]bool{}
	for name, pkg := range coreDNSPlugins(t, source) {
		rejected[pkg] = checkPlugin(name) != nil
	}

	unseen := maps.Clone(clientReaders)
	must(t, fs.WalkDir(plugins, ".", func(file string, _ fs.DirEntry, err error) error {
		if rejected[file] {
			return fs.SkipDir
		}
		if !strings.HasSuffix(file, ".go") || strings.HasSuffix(file, "_test.go") {
			return err
		}
		read := readsClient.FindString(readSource(t, plugins, file))
		if read == "" {
			return nil
		}
		delete(unseen, file)
		if clientReaders[file] == "" {
			t.Errorf("CoreDNS's plugin/%s has %s: decide whether that lets an answer depend on the client. "+
				"If so, reject the option in internal/corefile/allowlist.go. Then add the file to clientReaders.", file, read)
		}
		return nil
	}))
	for file := range unseen {
		t.Errorf("CoreDNS's plugin/%s no longer matches readsClient: correct the pattern, or remove the file from clientReaders", file)
	}
}

// An unclassified option ends direct forwarding. The options are taken from the block in each
// plugin's description of its syntax.
func TestEveryCoreDNSOptionIsClassified(t *testing.T) {
	t.Parallel()
	for _, plugin := range []string{"forward", "cache"} {
		syntax := regexp.MustCompile(`(?s)\n` + plugin + ` [^\n]*\.\.\.\]? \{\n(.*?)\n\}`)
		options := syntax.FindStringSubmatch(readSource(t, coreDNSSource(t), "plugin/"+plugin+"/README.md"))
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

// TestWhatCoreDNSCaches checks the table of TestCaches in internal/corefile. A response is from
// CoreDNS's cache if its TTL has decreased.
func TestWhatCoreDNSCaches(t *testing.T) {
	t.Parallel()
	const kubernetes = "kubernetes cluster.local"
	table := readSource(t, os.DirFS(root), "internal/corefile/testdata/caches")
	table = strings.ReplaceAll(table, kubernetes, kubernetes+" {\nttl 300\n}")
	n := newCoreDNSNodeWithoutPods(t, ". {\n"+kubernetes+"\n}")
	pod := n.addCoreDNS("dns")
	server := netip.AddrPortFrom(pod.IP4, 53)
	ttls := func() map[string]uint32 {
		_, success := n.resolveA(server, serviceName("cart"))
		_, denial := n.resolveA(server, serviceName("missing"))
		return map[string]uint32{"success": success, "denial": denial}
	}
	for text := range strings.SplitSeq(table, "\n\n") {
		must(t, pod.CoreDNS.Reload(t.Context(), text))
		await(t, "CoreDNS to sync", func() bool {
			got, _ := n.resolveA(server, serviceName("absent"))
			return got == "NXDOMAIN"
		})

		want, _, _ := strings.Cut(text, "\n")
		first := ttls()
		time.Sleep(1100 * time.Millisecond)
		for kind, ttl := range ttls() {
			if cached := ttl < first[kind]; cached != strings.Contains(want, kind) {
				t.Errorf("%s: TTL %d, and then %d, with:\n%s", kind, first[kind], ttl, text)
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

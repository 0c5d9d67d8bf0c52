//go:build linux

package settings

import (
	"cmp"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/dnsguard/dnsguard/internal/config"
	"github.com/dnsguard/dnsguard/internal/corefile"
	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/internal/kube"
)

func TestBypassReason(t *testing.T) {
	const autopath = ". {\nautopath @kubernetes\n}"
	for name, tt := range map[string]struct {
		node            Host
		corefile, want  string
		intercept, skip kube.Switch
	}{
		"no Corefile":          {},
		"cacheable Corefile":   {corefile: ". {\nkubernetes\n}"},
		"no kubernetes plugin": {corefile: "# a comment", want: "Corefile has no kubernetes plugin"},
		"switched off":         {intercept: "false", want: `intercept: "false"`},
		"autopath":             {corefile: autopath, want: "Corefile:2: plugin autopath"},
		"autopath overridden":  {corefile: autopath, skip: "true"},
		"malformed Corefile":   {corefile: "\n. {", want: "Corefile:2: block is not closed"},
		"Antrea and autopath":  {node: Host{antrea: true}, corefile: autopath, want: "DNS responses; Corefile:2"},
		"Antrea overridden":    {node: Host{antrea: true}, skip: "true"},
		"Cilium":               {node: Host{Dataplane: Cilium}, skip: "true", want: "caching under Cilium is experimental"},
	} {
		t.Run(name, func(t *testing.T) {
			tt.node.coreDNS = withCorefile(t, tt.corefile)
			dns := &kube.DNSService{Intercept: tt.intercept, SkipSafetyChecks: tt.skip}
			got := notIntercepted(config.Default(), &kube.State{DNS: dns}, tt.node)
			if !strings.Contains(got, tt.want) || tt.want == "" && got != "" {
				t.Errorf("got %q, want %q", got, tt.want)
			}
		})
	}
}

func TestBrokenCorefile(t *testing.T) {
	const (
		good     = ". {\nkubernetes cluster.local other.example\n}"
		typo     = ". {\nkubernets cluster.local other.example\n}"
		unclosed = ". {"
		autopath = ". {\nkubernets\nautopath @kubernetes\n}"
		dns64    = ". {\ndns64\nkubernetes\n}"
	)
	for name, tt := range map[string]struct {
		history         []string
		intercept, skip kube.Switch
		mode            config.InterceptMode
		want            string
	}{
		"unknown plugin":             {history: []string{good, typo}, want: "standby"},
		"syntax error":               {history: []string{good, unclosed, unclosed}, want: "on"},
		"syntax error at start":      {history: []string{unclosed, unclosed}, want: "off"},
		"syntax error while off":     {history: []string{good, autopath, unclosed}, want: "off"},
		"error that CoreDNS accepts": {history: []string{good, ". {\nacl {\nblock net 10.0.0.0/8\n}"}, want: "standby"},
		"kubernetes plugin removed":  {history: []string{good, ". {\nerrors\n}"}, want: "standby"},
		"missing import":             {history: []string{good, good + "\nimport tenants", unclosed}, want: "standby"},
		"broken repeatedly":          {history: []string{good, typo, unclosed, unclosed}, want: "standby"},
		"repaired":                   {history: []string{good, typo, good}, want: "on"},
		"broken from the start":      {history: []string{typo}, want: "off"},
		"missing before":             {history: []string{"", typo}, want: "off"},
		"recreated with a typo":      {history: []string{good, "", typo}, want: "standby"},
		"deleted while broken":       {history: []string{good, typo, ""}, want: "standby"},
		"deleted while off":          {history: []string{autopath, ""}, want: "off"},
		"also client-dependent":      {history: []string{good, autopath}, want: "off"},
		"client-dependent first":     {history: []string{good, autopath, typo}, want: "off"},
		"dns64 first":                {history: []string{good, dns64, typo}, want: "off"},
		"dns64 while broken":         {history: []string{good, typo + "\n" + dns64, unclosed}, want: "off"},
		"unmounted import":           {history: []string{good, good + "\nimport tenants/*.server"}, want: "off"},
		"switched off":               {history: []string{good, typo}, intercept: "false", want: "off"},
		"overridden":                 {history: []string{good, typo}, skip: "true", want: "on"},
		"without interception":       {history: []string{good, typo}, mode: config.InterceptNone, want: "on"},
	} {
		t.Run(name, func(t *testing.T) {
			var h Host
			for _, text := range tt.history {
				h.coreDNS = withCorefile(t, text).following(h.coreDNS)
			}
			cfg := config.Default()
			cfg.Intercept.Mode = cmp.Or(tt.mode, config.InterceptClusterIP)
			clusterIPs := []netip.Addr{netip.MustParseAddr("192.0.2.10"), netip.MustParseAddr("2001:db8::a")}
			dns := &kube.DNSService{ClusterIPs: clusterIPs, Intercept: tt.intercept, SkipSafetyChecks: tt.skip}
			s, err := Build(cfg, &kube.State{DNS: dns}, h)
			if err != nil {
				t.Fatal(err)
			}
			got := "on"
			switch {
			case s.Intercept.Off != nil:
				got = "off"
			case s.Intercept.Standby != nil:
				got = "standby"
			}
			if got != tt.want || s.Resolver.StaleOnly != (tt.want == "standby") {
				t.Errorf("%s with StaleOnly %v, want %s", got, s.Resolver.StaleOnly, tt.want)
			}
			if zone, _ := s.Freshness.Zones.Match([]byte("\x05other\x07example\x00")); tt.want == "standby" && zone == "" {
				t.Error("the previous cluster zones are gone")
			}
		})
	}
}

func TestSyntaxErrorKeepsRules(t *testing.T) {
	const unclosed = ". {\nkubernetes cluster.local\nforward . 192.0.2.1\n"
	var h Host
	for i, text := range []string{unclosed + "}", unclosed, unclosed, unclosed + "}"} {
		h.coreDNS = withCorefile(t, text).following(h.coreDNS)
		s, err := Build(parse(t, directRoot), new(kube.State), h)
		if err != nil {
			t.Fatal(err)
		}
		if s.NotDirect != nil || s.Freshness.AlwaysForwarded.All != "" || !s.Resolver.Cuts {
			t.Errorf("reading %d: direct forwarding, the answers from the watch or the cuts are off", i)
		}
		if warning := s.SyntaxWarning(); strings.HasPrefix(warning, "Corefile:1: ") != (text == unclosed) {
			t.Errorf("reading %d: the warning is %q", i, warning)
		}
	}
}

func TestVanishedCorefile(t *testing.T) {
	const corefile = ". {\nkubernetes cluster.local\nforward . 192.0.2.1\n}"
	var h Host
	for i, text := range []string{corefile, "", "", corefile} {
		h.coreDNS = withCorefile(t, text).following(h.coreDNS)
		s, err := Build(parse(t, directRoot), new(kube.State), h)
		if err != nil {
			t.Fatal(err)
		}
		if s.NotDirect != nil || s.Freshness.AlwaysForwarded.All != "" {
			t.Errorf("reading %d: direct forwarding or the answers from the watch are off", i)
		}
		mounted := text != ""
		warning, _ := s.CorefileWarnings()
		if s.Resolver.Cuts != mounted || (warning == "") != mounted {
			t.Errorf("reading %d: cuts are %v, with the warning %q", i, s.Resolver.Cuts, warning)
		}
	}
}

func TestUncachedNames(t *testing.T) {
	for corefile, want := range map[string]bool{
		". {\nkubernetes cluster.local\n}":                 true,
		". {\nkubernetes cluster.local\ncache 30\n}":       false,
		". {\nkubernetes cluster.local\nimport missing\n}": false,
		"": false,
	} {
		rules := withCorefile(t, corefile).freshnessRules(config.Default())
		if got, _ := rules.Uncached.Match([]byte("\x03svc\x07cluster\x05local\x00")); got != want {
			t.Errorf("%q: got %v, want %v", corefile, got, want)
		}
	}
}

func TestSyncCheckName(t *testing.T) {
	const absent, own = "dnsguard-sync-check", "kube-dns"
	for corefile, label := range map[string]string{
		". {\nkubernetes cluster.local {\nfallthrough in-addr.arpa\n}\nforward . 192.0.2.1\n}": absent,
		". {\nkubernetes cluster.local {\nfallthrough\n}\nforward . 192.0.2.1\n}":              own,
		"": own,
	} {
		got := dnswire.NameString(syncCheckName(config.Default(), withCorefile(t, corefile)))
		if want := label + ".kube-system.svc.cluster.local."; got != want {
			t.Errorf("%q: got %s, want %s", corefile, got, want)
		}
	}
}

func TestDNS64(t *testing.T) {
	v4, v6 := netip.MustParseAddr("192.0.2.10"), netip.MustParseAddr("2001:db8::a")
	host := Host{coreDNS: withCorefile(t, ". {\ndns64\nkubernetes\n}")}
	for _, clusterIPs := range [][]netip.Addr{{v4}, {v6}, {v6, v4}} {
		got := notIntercepted(config.Default(), &kube.State{DNS: &kube.DNSService{ClusterIPs: clusterIPs}}, host)
		if bypassed := strings.HasPrefix(got, "Corefile:2: dns64"); bypassed != (len(clusterIPs) == 2) {
			t.Errorf("%v: got %q", clusterIPs, got)
		}
	}
}

func TestCorefileWarning(t *testing.T) {
	for name, tt := range map[string]struct {
		corefile, want string
		skip           kube.Switch
	}{
		"matching":           {corefile: ". {\nkubernetes other.example cluster.local\n}"},
		"missing":            {want: "Corefile is not mounted"},
		"missing, confirmed": {skip: "true"},
		"another domain":     {corefile: ". {\nkubernetes other.example\n}", want: "serves [other.example], but clusterDomain is cluster.local"},
		"shadowed":           {corefile: ". {\nkubernetes cluster.local\n}\nsvc.cluster.local {\nhosts\n}", want: "but clusterDomain is"},
	} {
		t.Run(name, func(t *testing.T) {
			cfg := config.Default()
			cfg.Intercept.Mode = config.InterceptClusterIP
			dns := &kube.DNSService{ClusterIPs: []netip.Addr{netip.MustParseAddr("192.0.2.10")}, SkipSafetyChecks: tt.skip}
			s, err := Build(cfg, &kube.State{DNS: dns}, Host{coreDNS: withCorefile(t, tt.corefile)})
			if err != nil {
				t.Fatal(err)
			}
			missing, otherDomain := s.CorefileWarnings()
			if got := missing + otherDomain; !strings.Contains(got, tt.want) || tt.want == "" && got != "" {
				t.Errorf("got %q, want %q", got, tt.want)
			}
		})
	}
}

// withCorefile reads a directory with the given Corefile, or without one if it is empty.
func withCorefile(t *testing.T, text string) coreDNS {
	dir := t.TempDir()
	if text != "" {
		if err := os.WriteFile(filepath.Join(dir, "Corefile"), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return readCorefiles(dir).analyze(config.Default())
}

func TestCorefileOnlyAmongImports(t *testing.T) {
	for text, want := range map[string]corefileState{
		". {\nkubernetes\n}": corefileBroken,  // the chart value corefile is in the wrong order
		"# custom rules":     corefileMissing, // CoreDNS's own ConfigMap was deleted
	} {
		got := corefiles{files: corefile.Files{"other/Corefile": text}}.analyze(config.Default())
		if got.state != want {
			t.Errorf("%q: state %v, want %v", text, got.state, want)
		}
	}
}

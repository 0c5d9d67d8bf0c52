package agent

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/dnsguard/dnsguard/internal/config"
	"github.com/dnsguard/dnsguard/internal/kube"
)

// TestBuild: what a configuration, a state of the cluster and the machine decide together.
func TestBuild(t *testing.T) {
	both := []netip.Addr{netip.MustParseAddr("10.96.0.10"), netip.MustParseAddr("fd00:10:96::a")}
	pod, other := netip.MustParseAddr("10.244.0.2"), netip.MustParseAddr("10.244.0.3")
	missing := []kube.Name{{Namespace: "kube-system", Name: "kube-dns"}}
	const mode = "listen: [169.254.20.10]\nintercept: {mode: %s}\n"
	for name, tt := range map[string]struct {
		config  string
		cluster kube.State
		machine machine
		want    []string // lines of summary
	}{
		"nothing is known": {
			fmt.Sprintf(mode, "cluster-ip"),
			kube.State{},
			machine{},
			[]string{"unknown: the cluster has not told it, and the environment has no KUBE_DNS_SERVICE_HOST", "intercepted: 169.254.20.10", "fallback: provisional"},
		},
		"no such Service": {
			fmt.Sprintf(mode, "cluster-ip"),
			kube.State{DNS: new(kube.DNSService), Missing: missing},
			machine{},
			[]string{"unknown: the cluster has no such Service", "intercepted: 169.254.20.10", "fallback: provisional"},
		},
		"headless": {
			fmt.Sprintf(mode, "cluster-ip"),
			kube.State{DNS: new(kube.DNSService)},
			machine{},
			[]string{"unknown: it has no ClusterIP", "intercepted: 169.254.20.10", "fallback: provisional"},
		},
		"the environment alone": {
			fmt.Sprintf(mode, "cluster-ip"),
			kube.State{},
			machine{service: "10.96.0.10"},
			[]string{"upstream: 10.96.0.10:53", "intercepted: 169.254.20.10", "intercepted: 10.96.0.10", "fallback: provisional"},
		},
		"the cluster wins": {
			fmt.Sprintf(mode, "cluster-ip"),
			kube.State{DNS: &kube.DNSService{ClusterIPs: both}, Clients: map[netip.Addr]kube.Client{pod: {Excluded: true}, other: {}}},
			machine{service: "192.0.2.1"},
			[]string{"upstream: 10.96.0.10:53", "upstream: [fd00:10:96::a]:53", "intercepted: 169.254.20.10", "intercepted: 10.96.0.10", "intercepted: fd00:10:96::a", "excluded: 10.244.0.2/32"},
		},
		"the ClusterIP is among the addresses": {
			"listen: [10.96.0.10]\nintercept: {mode: cluster-ip}\n",
			kube.State{DNS: &kube.DNSService{ClusterIPs: both[:1]}},
			machine{},
			[]string{"upstream: 10.96.0.10:53", "intercepted: 10.96.0.10"},
		},
		"the link-local address alone": {
			fmt.Sprintf(mode, "link-local"),
			kube.State{},
			machine{service: "10.96.0.10"},
			[]string{"upstream: 10.96.0.10:53", "intercepted: 169.254.20.10", "fallback: provisional"},
		},
		"sockets": {
			"listen: [127.0.0.1]\nintercept: {mode: none}\nupstreams: [{servers: [192.0.2.1]}]\n",
			kube.State{},
			machine{service: "10.96.0.10"},
			[]string{"upstream: 192.0.2.1:53", "upstream: 10.96.0.10:53"},
		},
		"switched off": {
			fmt.Sprintf(mode, "link-local"),
			kube.State{DNS: &kube.DNSService{ClusterIPs: both[:1], Intercept: "false"}},
			machine{},
			[]string{"upstream: 10.96.0.10:53", "intercepted: 169.254.20.10", `not intercepted: the Service kube-system/kube-dns has the annotation dnsguard.io/intercept: "false"`},
		},
		"Cilium": {
			fmt.Sprintf(mode, "link-local"),
			kube.State{DNS: &kube.DNSService{ClusterIPs: both[:1]}},
			machine{cilium: true},
			[]string{"upstream: 10.96.0.10:53", "intercepted: 169.254.20.10", "not intercepted: dnsguard does not cache under Cilium"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			s, err := build(parse(t, tt.config), &tt.cluster, tt.machine)
			if err != nil {
				t.Fatal(err)
			}
			got := summary(s)
			if !slices.EqualFunc(got, tt.want, strings.Contains) {
				t.Errorf("(-want +got):\n%s", cmp.Diff(tt.want, got))
			}
		})
	}
}

// summary tells what settings say of the DNS Service's addresses and of interception.
func summary(s *settings) (lines []string) {
	add := func(key string, value any) { lines = append(lines, fmt.Sprintf("%s: %v", key, value)) }
	if s.noService != nil {
		_, why, _ := strings.Cut(s.noService.Error(), "is not known: ")
		add("unknown", why)
	}
	for _, r := range s.upstreamConfig.Routes {
		for _, server := range r.Servers {
			add("upstream", server.Addr)
		}
	}
	for _, addr := range s.interceptSettings.Servers() {
		add("intercepted", addr)
	}
	for _, prefix := range s.interceptSettings.Exclude {
		add("excluded", prefix)
	}
	if s.interceptSettings.Rules.Provisional {
		add("fallback", "provisional")
	}
	if s.notIntercepted != "" {
		add("not intercepted", s.notIntercepted)
	}
	return lines
}

// TestSearchDomains: what kubelet appends to the pods' lists is known without being
// configured.
func TestSearchDomains(t *testing.T) {
	for name, tt := range map[string]struct {
		file   string
		change func(*config.Config)
		want   string
	}{
		"none":                        {file: "nameserver 10.0.0.2\n"},
		"one":                         {file: "nameserver 10.0.0.2\nsearch corp.example\n", want: "corp.example"},
		"several, and the root":       {file: "search Corp.Example. . lab.example\noptions ndots:1\n", want: "Corp.Example lab.example"},
		"the last line counts":        {file: "search a.example\nsearch b.example\n", want: "b.example"},
		"comments, and what is none":  {file: "# search a.example\n; search b.example\nsearch a..b\n"},
		"those of a ClusterFirst pod": {file: "search kube-system.svc.cluster.local svc.cluster.local cluster.local corp.example\n", want: "corp.example"},
		"configured":                  {file: "search corp.example\n", change: func(c *config.Config) { c.Search.Domains = []string{"lab.example"} }, want: "lab.example"},
		"without Kubernetes":          {file: "search corp.example\n", change: func(c *config.Config) { c.Kubernetes.Source = config.SourceNone }},
	} {
		t.Run(name, func(t *testing.T) {
			cfg := config.Default()
			if tt.change != nil {
				tt.change(cfg)
			}
			domains, _ := readResolvConf(writeFile(t, tt.file))
			if got := strings.Join(searchDomains(cfg, domains), " "); got != tt.want {
				t.Errorf("%q, want %q", got, tt.want)
			}
		})
	}
}

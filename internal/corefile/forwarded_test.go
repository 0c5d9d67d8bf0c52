package corefile

import (
	"reflect"
	"strings"
	"testing"

	"github.com/dnsguard/dnsguard/internal/dnswire"
)

func mustParse(t *testing.T, text string) Corefile {
	t.Helper()
	c, err := Parse("Corefile", Files{"Corefile": text})
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// distributions returns the default Corefiles by name.
func distributions(t *testing.T) map[string]Corefile {
	t.Helper()
	all := map[string]Corefile{}
	for _, name := range []string{"kubeadm", "eks", "aks", "k3s", "rke2", "kops", "kubespray", "openshift"} {
		all[name] = mustParse(t, readTestdata(t, name))
	}
	return all
}

// A namesTest gives a configuration and what a set that is derived from it must hold.
type namesTest struct {
	plugins string // in the root block, from line 2
	blocks  string // after the root block
	all     string // a prefix of Names.All
	in, out string // lists of names; "@" stands for cluster.local
}

func (tt namesTest) corefile(t *testing.T, rest string) Corefile {
	t.Helper()
	return mustParse(t, strings.ReplaceAll(". {\n"+tt.plugins+"\n"+rest+"\n}\n"+tt.blocks, "@", "cluster.local"))
}

func (tt namesTest) check(t *testing.T, got Names) {
	t.Helper()
	unexpectedAll := tt.all == "" && got.All != ""
	if !strings.HasPrefix(got.All, tt.all) || unexpectedAll {
		t.Errorf("%q: All = %q, want %q", tt.plugins+tt.blocks, got.All, tt.all)
	}
	if tt.all != "" {
		tt.in = "web.shop.svc.@ example.org"
	}
	tt.checkContains(t, got, tt.in, true)
	tt.checkContains(t, got, tt.out, false)
}

func (tt namesTest) checkContains(t *testing.T, got Names, names string, want bool) {
	t.Helper()
	for name := range strings.FieldsSeq(strings.ReplaceAll(names, "@", "cluster.local")) {
		wire, err := dnswire.ParseName(name)
		if err != nil {
			t.Fatal(err)
		}
		if got.Contains(wire) != want {
			t.Errorf("%q: Contains(%s) = %t", tt.plugins+tt.blocks, name, !want)
		}
	}
}

func TestAlwaysForwarded(t *testing.T) {
	files := Files{"Hosts": "# 192.0.2.9 old.cluster.local\n192.0.2.1 node-1 DB.cluster.local. # x.cluster.local\n"}
	for _, tt := range []namesTest{
		{plugins: "cache 30 {\nserve_stale\n}\nany\nheader {\nresponse set ra\n}\nfile db @", out: "a.@"},
		{plugins: "whoami", all: "Corefile:2: whoami may answer"},
		{plugins: "route53 example.org.:Z1", all: "Corefile:2: route53"},
		{plugins: "{$EXTRA}", all: "Corefile:2: {$EXTRA}"},
		{plugins: "dns64", all: "Corefile:2: dns64"},
		{plugins: "local", in: "localhost.shop.svc.@", out: "web.localhost.svc.@"},
		{plugins: "acl com.@:53 example.org {\nblock\n}", in: "com.@ a.com.@", out: "acom.@ example.org"},
		{plugins: "acl local {\nblock\n}", all: "Corefile:2: acl applies to the whole zone"},
		{plugins: "k8s_external lb.@", in: "web.shop.lb.@", out: "web.shop.svc.@"},
		{plugins: "k8s_external {$ZONE}", all: "Corefile:2: k8s_external"},
		{plugins: "multicluster clusterset.local", out: "web.shop.svc.@"},

		{plugins: "hosts /etc/coredns/Hosts {\nfallthrough\n}", in: "db.@", out: "a.db.@ old.@ x.@ node-1"},
		{plugins: "hosts {\n::1 a.@ *.b.@\nttl 5\nfallthrough @\n}", in: "a.@ x.b.@", out: "x.a.@ @"},
		{plugins: "hosts {\n::1 a.@\n}", all: "Corefile:2: hosts applies to the whole zone"},
		{plugins: "hosts {\nfallthrough example.org\n}", all: "Corefile:2: hosts"},
		{plugins: "hosts {\n::1 {$NAME}\nfallthrough\n}", all: "Corefile:2: hosts has an environment variable"},
		{plugins: "hosts /data/other {\nfallthrough\n}", all: "Corefile:2: hosts reads /data/other"},
		{plugins: "hosts /data/other corp.@ {\nfallthrough\n}", in: "a.corp.@", out: "a.@"},

		{plugins: "template ANY ANY {\nrcode NOERROR\n}", all: "Corefile:2: template applies to the whole zone"},
		{plugins: "template IN A com.@ {\nmatch ^api\n}", in: "www.com.@", out: "api.@"},
		{plugins: "template IN A com.@ {\nfallthrough\n}", in: "www.com.@", out: "api.@"},
		{plugins: "template IN A com.@ {\nmatch ^api ^db\nfallthrough\n}", in: "api.com.@ db.com.@", out: "www.com.@ api.@"},
		{plugins: "template IN A {\nmatch {$NAMES}\nfallthrough\n}", all: "Corefile:2: template has a regular expression"},

		{plugins: "rewrite name A.@ b.@", in: "a.@", out: "b.@ x.a.@"},
		{plugins: "rewrite CONTINUE Name Exact a.@. b.@ answer auto", in: "a.@", out: "b.@"},
		{plugins: "rewrite name prefix Old new", in: "old.shop.svc.@", out: "older.@ x.old.@"},
		{plugins: "rewrite name substring old new", in: "x.bold.@", out: "older.@"},
		{plugins: "rewrite name substring cluster x", all: "Corefile:2: rewrite"},
		{plugins: "rewrite name suffix om.@ x", in: "a.com.@", out: "om.a.@"},
		{plugins: "rewrite name suffix ter.local x", all: "Corefile:2: rewrite"},
		{plugins: "rewrite name suffix .@ x", all: "Corefile:2: rewrite"},
		{plugins: "rewrite stop {\nname regex (.*)\\.corp {1}.@\nanswer auto\n}", in: "a.corp.shop.svc.@", out: "corp.@"},
		{plugins: "rewrite name regex local\\.$ x", in: "a.@"},
		{plugins: "rewrite name regex ( x", all: "Corefile:2: rewrite has a regular expression"},
		{plugins: "rewrite name {$FROM} x", all: "Corefile:2: rewrite matches an environment variable"},
		{plugins: "rewrite rcode a.@ NXDOMAIN NOERROR\nrewrite rcode prefix b 3 0", in: "a.@ b.x.@", out: "c.@"},
		{plugins: "rewrite ttl regex .* 5", out: "a.@"},
		{plugins: "template ANY HINFO . {\nrcode NXDOMAIN\n}\nrewrite stop type ANY HINFO", out: "web.shop.svc.@"},
		{plugins: "acl {\nallow type A\nblock type TXT SRV\n}", out: "web.shop.svc.@"},
		{plugins: "acl {\nblock type TXT\nfilter type AAAA\n}", all: "Corefile:2: acl"},
		{plugins: "template IN {$TYPE}", all: "Corefile:2: template"},
		{plugins: "rewrite type A AAAA", all: "Corefile:2: rewrite"},
		{plugins: "rewrite", all: "Corefile:2: rewrite"},

		{blocks: "pay.svc.@ example.org {\nforward . 192.0.2.1\n}", in: "web.pay.svc.@", out: "web.shop.svc.@"},
		{blocks: "pay.svc.@ {\nkubernetes @\nwhoami\n}", in: "web.pay.svc.@", out: "web.shop.svc.@"},
		{blocks: "example.org {\nwhoami\n}\nexample.net:5353 {\nwhoami\n}\ntls://@ {\nwhoami\n}", out: "a.@"},
		{blocks: ".:5353 {\nwhoami\n}", all: "Corefile:5: .:5353 is a server block on another port"},
		{blocks: "corp.@:5353 {\nwhoami\n}", in: "db.corp.@", out: "a.@"},
		{plugins: "whoami", blocks: "@ {\nkubernetes\n}", out: "a.@"},
		{blocks: "{$STUB} {\nwhoami\n}", all: "Corefile:5: {$STUB} is another server block"},
		{blocks: ". {\nview blue\n}", all: "Corefile:5: . is another server block"},
		{blocks: "@ {\nforward . 192.0.2.1\n}", all: "no kubernetes plugin"},
	} {
		tt.check(t, tt.corefile(t, "kubernetes @").AlwaysForwarded(files, "cluster.local"))
	}
}

func TestKubernetesOptions(t *testing.T) {
	for _, tt := range []struct {
		options, all, in string
		want             Dependencies
	}{
		{options: "pods insecure\nttl 5\nendpoint_pod_names\nnoendpoints\nfallthrough in-addr.arpa"},
		{options: "pods disabled"},
		{options: "pods verified", want: Dependencies{Pods: true}},
		{options: "pods {$MODE}", want: Dependencies{Pods: true}},
		{options: "fallthrough corp.@", in: "a.corp.@"},
		{options: "fallthrough", all: "Corefile:3: fallthrough applies to the whole zone"},
		{options: "namespaces shop", all: "Corefile:3: namespaces may hide Services"},
		{options: "kubeconfig /etc/other", all: "Corefile:3: kubeconfig may refer to another cluster"},
		{options: "endpoint https://192.0.2.1", all: "Corefile:3: endpoint"},
		{options: "ignore empty_service", all: "Corefile:3: ignore", want: Dependencies{Services: true}},
		{options: "labels a=b", all: "Corefile:3: labels", want: Dependencies{Services: true}},
		{options: "namespace_labels a=b", all: "Corefile:3: namespace_labels", want: Dependencies{Services: true, Pods: true}},
		{options: "novelty", all: "Corefile:3: novelty", want: Dependencies{Services: true, Pods: true}},
	} {
		names := namesTest{
			plugins: "kubernetes @ {\n" + tt.options + "\n}", all: tt.all, in: tt.in,
			blocks: "remote.test {\nkubernetes {\nkubeconfig /etc/remote\nnamespace_labels a=b\n}\n}",
		}
		c := names.corefile(t, "")
		names.check(t, c.AlwaysForwarded(nil, "cluster.local"))
		if got := c.Dependencies("cluster.local"); got != tt.want {
			t.Errorf("%q: Dependencies = %+v, want %+v", tt.options, got, tt.want)
		}
	}
}

func TestDistributionsHaveNoAlwaysForwardedNames(t *testing.T) {
	for name, c := range distributions(t) {
		if got := c.AlwaysForwarded(Files{"NodeHosts": "192.0.2.1 node-1\n"}, "cluster.local"); !reflect.DeepEqual(got, Names{}) {
			t.Errorf("%s: AlwaysForwarded = %+v", name, got)
		}
		if got := c.Dependencies("cluster.local"); got != (Dependencies{}) {
			t.Errorf("%s: Dependencies = %+v", name, got)
		}
	}
}

func TestAlwaysForwardedCompare(t *testing.T) {
	alwaysForwarded := func(plugins string) Names {
		return namesTest{plugins: plugins}.corefile(t, "kubernetes @").AlwaysForwarded(nil, "cluster.local")
	}
	const a, b = "rewrite name regex ^a x\n", "rewrite name prefix b x\nacl c.@\n"
	base := alwaysForwarded(a + b)
	base.Contains([]byte("\x01a\x07cluster\x05local\x00")) // use must not change a set
	for plugins, want := range map[string]bool{
		"log\n" + b + a + a: true,
		a + b + "rewrite name suffix .example.org x\nrewrite name example.org x\nhosts {\n::1 node-2\nfallthrough\n}": true,
		a + b + "template IN A example.org {\nmatch ^a\nfallthrough\n}":                                               true,
		a + b + "rewrite name d.@ x":    false,
		"rewrite name regex ^b x\n" + b: false,
	} {
		if got := reflect.DeepEqual(alwaysForwarded(plugins), base); got != want {
			t.Errorf("%q: equal = %t", plugins, got)
		}
	}
}

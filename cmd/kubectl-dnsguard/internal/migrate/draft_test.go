package migrate

import (
	"strings"
	"testing"

	gocmp "github.com/google/go-cmp/cmp"
)

// inRootBlocks returns a cluster with more lines in the blocks for "." of NodeLocal and CoreDNS.
func inRootBlocks(nodeLocal, coreDNS string) cluster {
	const external = "__PILLAR__UPSTREAM__SERVERS__"
	quote := strings.NewReplacer("\n", `\n`).Replace
	return cluster{replace: []string{external, quote(external + "\n" + nodeLocal), "loadbalance", quote("loadbalance\n" + coreDNS)}}
}

// throughKubeDNS returns c with a NodeLocal that forwards all names to kube-dns, and more server blocks in CoreDNS.
func (c cluster) throughKubeDNS(blocks string) cluster {
	c.replace[1] = strings.Replace(c.replace[1], c.replace[0], "10.96.0.11", 1)
	c.coreDNS = blocks
	return c
}

// TestMigrate in e2e/node gives such diffs to a real CoreDNS.
func TestDraft(t *testing.T) {
	const hosts = "hosts {\n10.0.0.1 db.corp.example\nfallthrough\n}"
	const noAAAA = "template ANY AAAA {\nrcode NOERROR\n}"
	const pattern = "rewrite name regex (.*).old {1}.corp.example"
	wildcard := strings.Replace(hosts, "db.", "*.", 1)
	separateBlock := inRootBlocks(hosts, "")
	separateBlock.coreDNS = "db.corp.example {\n" + hosts + "\nforward . /etc/resolv.conf\n}"
	for name, tt := range map[string]struct {
		cluster
		problem string
		added   string // the words of the diff's new lines
	}{
		"stub zone": {cluster{nodeLocal: stub}, "diff below", "corp.example:53 { errors cache 60 forward . 10.1.2.3 10.1.2.4 { force_tcp } }"},
		"another port": {
			cluster{nodeLocal: "corp {\nforward . 10.1.2.3\n}", replace: []string{`".:53`, `".:8053`}},
			"diff below", "corp:8053 { errors forward . 10.1.2.3 }",
		},
		"above the cluster domain": {
			cluster{nodeLocal: "local {\nforward . 10.1.2.3\n}"},
			"diff below", "cluster.local:53 .:53 { local:53 { errors forward . 10.1.2.3 }",
		},
		"hosts":            {inRootBlocks(hosts, ""), "diff below", "hosts { 10.0.0.1 db.corp.example no_reverse fallthrough }"},
		"hosts in both":    {inRootBlocks(hosts, "hosts /etc/coredns/NodeHosts {\nfallthrough\n}"), "diff below", "10.0.0.1 db.corp.example"},
		"rewritten suffix": {inRootBlocks("rewrite name suffix .old .new", ""), "diff below", "rewrite name suffix .old .new"},
		"template for its block": {
			cluster{nodeLocal: "ads {\ntemplate ANY ANY {\nrcode NXDOMAIN\n}\nforward . 10.96.0.10\n}"},
			"diff below", "template ANY ANY ads { rcode NXDOMAIN }",
		},

		"merged by hand":              {inRootBlocks(hosts, "hosts {\nttl 60\n10.0.0.1 n1 DB.corp.example.\nfallthrough\n}"), "", ""},
		"merged as another block":     {separateBlock, "", ""},
		"beside an unrelated pattern": {inRootBlocks(hosts, hosts+"\nrewrite name regex (.*).old {1}.new"), "", ""},
		"beside an unrelated suffix":  {inRootBlocks(hosts, hosts+"\nrewrite name suffix old.example new.example"), "", ""},
		"filter behind a rewrite":     {inRootBlocks(noAAAA, noAAAA+"\nrewrite name a.old b.new").throughKubeDNS(""), "", ""},
		"pattern in its own block":    {inRootBlocks(pattern, pattern).throughKubeDNS("corp.example old {\n" + pattern + "\nforward . 10.1.2.3\n}"), "", ""},
		"pattern that applies today":  {inRootBlocks(hosts, hosts+"\nrewrite name regex (.*)[.]db.corp.example {1}.new").throughKubeDNS(""), "", ""},
		"equivalent rewrite":          {inRootBlocks("rewrite name a.old b.new", "rewrite stop name exact a.old. b.new."), "", ""},

		"conflicting entries":       {inRootBlocks(hosts, strings.Replace(hosts, ".1 ", ".2 ", 1)), "a second hosts there", ""},
		"the node's hosts file":     {inRootBlocks("hosts /etc/hosts {\nfallthrough\n}", ""), "cannot be read", ""},
		"would hide the cluster":    {inRootBlocks("hosts {\n10.0.0.1 db\n}", ""), "a server block of their own", ""},
		"would change the cluster":  {inRootBlocks(noAAAA, ""), "a server block of their own", ""},
		"zone file":                 {cluster{nodeLocal: "corp {\nfile /etc/zones/corp\n}"}, "any file or variable", ""},
		"variable":                  {cluster{nodeLocal: "corp {\nforward . {$HOST_IP}\n}"}, "any file or variable", ""},
		"second forward":            {cluster{nodeLocal: "corp {\nforward . 10.1.2.3 {\nnext NXDOMAIN\n}\nforward . 10.1.2.4\n}"}, "forward . 10.1.2.4", ""},
		"would loop":                {cluster{nodeLocal: "corp {\nforward . 10.96.0.11 10.1.2.3\n}"}, "either to kube-dns or", ""},
		"loopback":                  {cluster{nodeLocal: "consul {\nforward . 127.0.0.1:8600\n}"}, "pods cannot reach", ""},
		"each pod's own hosts file": {inRootBlocks("hosts {\nfallthrough\n}", "hosts {\nfallthrough\n}"), "cannot be read", ""},
		"template before hosts":     {inRootBlocks(hosts, hosts+"\ntemplate ANY ANY corp.example {\nrcode NXDOMAIN\n}"), "runs before this hosts", ""},
		"rewrite into a stub zone": {
			cluster{nodeLocal: "old {\nrewrite name a.old db.corp.example\nforward . 10.96.0.10\n}", coreDNS: stub}, "must resolve db.corp.example", "",
		},
		"suffix into a stub zone": {inRootBlocks("rewrite name suffix .old .corp.example", "").throughKubeDNS(stub), "must resolve corp.example", ""},
		"pattern into a stub zone": {inRootBlocks(pattern, "").throughKubeDNS(
			"corp.example {\n" + pattern + "\nforward . 10.1.2.3\n}"), "must resolve corp.example", ""},
		"block without a forward": {inRootBlocks(hosts, "").throughKubeDNS("db.corp.example {\n" + hosts + "\n}"), "no plugin follows", ""},
		"pattern below an entry":  {inRootBlocks(hosts, hosts+"\nrewrite name regex (.*)[.]db.corp.example {1}.new"), "runs before this hosts", ""},
		"TLS without its server name": {
			cluster{nodeLocal: "corp {\nforward . tls://10.1.2.3 {\ntls_servername dns.corp\n}\n}", coreDNS: "corp {\nforward . tls://10.1.2.3\n}"},
			"tls://10.1.2.3 with tls_servername dns.corp, but", "",
		},
		"prefix below a wildcard": {inRootBlocks(wildcard, wildcard+"\nrewrite name prefix db. pg."), "runs before this hosts", ""},
		"client-dependent plugin": {inRootBlocks("rewrite edns0 subnet set 24 56", ""), "keep NodeLocal", ""},
		"client-dependent zone":   {cluster{nodeLocal: "corp {\nacl {\nblock net 10.0.0.0/8\n}\nforward . 10.1.2.3\n}"}, "keep NodeLocal", ""},
	} {
		t.Run(name, func(t *testing.T) {
			tt.options.Direct = true
			p := tt.plan(t)
			var problems, added []string
			if tt.problem != "" {
				problems = []string{tt.problem}
			}
			wantProblems(t, p, problems)
			for line := range strings.Lines(p.Diff) {
				if line[0] == '+' && !strings.HasPrefix(line, "+++") {
					added = append(added, strings.Fields(line[1:])...)
				}
			}
			if diff := gocmp.Diff(tt.added, strings.Join(added, " ")); diff != "" {
				t.Errorf("added lines (-want +got):\n%s", diff)
			}
		})
	}
}

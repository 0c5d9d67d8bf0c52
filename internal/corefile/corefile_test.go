package corefile

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// check returns the text of the error from parsing and checking files["Corefile"].
func check(files Files) string {
	c, err := Parse("Corefile", files)
	if err == nil {
		err = errors.Join(c.CheckCacheable(), c.CheckDualStack())
	}
	if err != nil {
		return err.Error()
	}
	return ""
}

func TestDistributionDefaults(t *testing.T) {
	for _, name := range []string{"kubeadm", "eks", "aks", "k3s", "rke2", "kubespray", "openshift"} {
		if got := check(Files{"Corefile": readTestdata(t, name)}); got != "" {
			t.Errorf("%s: %s", name, got)
		}
	}
}

func TestCheckCacheable(t *testing.T) {
	for _, tt := range []struct{ plugins, want string }{
		{"metadata\nlog . {/kubernetes/client-namespace}", ""},
		{"metadata\nfirewall query {\nallow true\n}", "Corefile:3: plugin firewall"},
		{"autopath @kubernetes", "Corefile:2: plugin autopath"},
		{"view blue {\nexpr incidr(client_ip(), '10.0.0.0/8')\n}", "Corefile:2: plugin view"},
		{"kubeapi\nk8s_event\nmulticluster clusterset.local\nnomad\nhttps\nhttps3\nquic\ngrpc_server", ""},
		{"shed\nsiit\nerratic\non startup /bin/true", ""},
		{"transfer {\nto *\n}", "Corefile:2: plugin transfer takes messages over TCP"},
		{"# view blue", ""},
		{"log . a,\nwhoami", "Corefile:3: plugin whoami"},
		{"erors\nlgo", "Corefile:2: plugin erors is not known"},
		{"erors\n}\nexample {\nautopath", "Corefile:5: plugin autopath depends on the client"},
		{"{$EXTRA}", "Corefile:2: plugin {$EXTRA}"},
		{"acl {\nblock type ANY\nfilter net * type AAAA\n}", ""},
		{"acl {\nblock type ANY\nDROP type A NET 10.0.0.0/8\n}", "Corefile:4: acl"},
		{"rewrite name suffix .old .new answer auto", ""},
		{"rewrite continue edns0 subnet set 24 56", "Corefile:2: rewrite"},
		{"rewrite stop {\nedns0 local set 0xffee {client_ip}\n}", "Corefile:3: rewrite"},
		{"metadata\nrewrite name regex ^(db)$ {1}.{kubernetes/client-namespace}.svc. metadata", "Corefile:3: rewrite uses a metadata label"},
		{"rewrite stop {\nname regex ^db$\ndb.{geoip/city/name}.example.\nmetadata\n}", "Corefile:4: rewrite uses a metadata label"},
		{"rewrite name regex ^db$ {kubernetes/client-label/{$KEY}}.example. metadata", "Corefile:2: rewrite uses a metadata label"},
		{"rewrite name regex metadata {$TARGET} metadata answer auto", "Corefile:2: rewrite uses a metadata label"},
		{"forward . 192.0.2.1 {\nfuture_option {kubernetes/client-label/app}\n}", "Corefile:3: forward uses a metadata label"},
		{"lgo . {/kubernetes/client-namespace}", "Corefile:2: plugin lgo is not known"},
		{"dnstap /tmp/tap.sock {\nextra {/kubernetes/client-namespace}\n}", ""},
		{"metadata\nrewrite name exact metadata metadata.cloud.test", ""},
		{"rewrite name exact metadata metadata.{$DOMAIN}", ""},
		{"rewrite name regex ^([0-9]{1,3})\\.0/25\\.(.{2})$ {1}.0/25.{2}", ""},
		{"file {$ZONES}/{$DOMAIN}.db", ""},
		{"template IN A . {\nanswer \"{{ .Name }} 60 IN A 10.0.0.{{ .Group.a }}\"\n}", ""},
		{"template IN A {\nanswer \"{{ .Name }} 60 IN A {{.Remote}}\"\n}", "Corefile:3: template"},
		{"template IN TXT {\nanswer \"x TXT {{ .Meta \\\"a/b\\\" }}\"\n}", "Corefile:3: template"},
		{"template IN TXT {\nanswer \"x TXT {{ .Message.Extra }}\"\n}", "Corefile:3: template"},
		{"template IN TXT {\nanswer \"x TXT {{ print . }}\"\n}", "Corefile:3: template"},
		{"template IN A {\nexpr client_ip() == '10.0.0.1'\n}", "Corefile:3: template"},
		{"template IN A {\nrcode NXDOMAIN expr client_ip() == '10.0.0.1'\n}", "Corefile:3: template"},
		{"dns64", "Corefile:2: dns64"},
		{"dns64 {\nallow_ipv4\n}", ""},
	} {
		got := check(Files{"Corefile": ". {\n" + tt.plugins + "\n}"})
		if !strings.HasPrefix(got, tt.want) || tt.want == "" && got != "" {
			t.Errorf("%q: got %q, want %q", tt.plugins, got, tt.want)
		}
	}
}

func TestParse(t *testing.T) {
	for _, tt := range []struct{ name, text, want string }{
		{"no braces", ".:53\nerrors\nwhoami", "Corefile:3: plugin whoami"},
		{"brace on the next line", ".\n{\nwhoami\n}", "Corefile:3: plugin whoami"},
		{"addresses on two lines", "a.example,\nb.example {\nerrors\n}", ""},
		{"snippet", "(s) {\nwhoami\n}\n. {\nimport s\n}", "Corefile:2: plugin whoami"},
		{"unused snippet and files", "(s) {\nwhoami\n}\n. {\n}", ""},
		{"imported plugins", ". {\nimport custom/*.override\n}", "a.override:2: plugin whoami"},
		{"imported server block", "import /etc/coredns/custom/*.server", "a.override:2: plugin whoami"},
		{"another ConfigMap's Corefile", "import conf.d/Corefile*", "custom/Corefile:2: plugin view"},
		{"equal keys", ". {\nimport log.conf\n}", "custom/log.conf:1: plugin autopath"},
		{"empty glob", "import custom/*.cfg", ""},
		{"empty glob elsewhere", ". {\nimport /etc/acl/*.cfg\n}", "Corefile:2: import /etc/acl/*.cfg matches no available file"},
		{"missing file", ". {\nimport extra\n}", "Corefile:2: imported file extra is not available"},
		{"cycle", "import loop", "loop:1: import cycle"},
		{"open block", "\n. {\nerrors\n", "Corefile:2: block is not closed"},
		{"extra brace", ". {\n}\n}", "Corefile:3: unexpected closing brace"},
		{"no name", "{\n}", "Corefile:1: block without a name"},
	} {
		got := check(Files{
			"Corefile": tt.text, "a.override": "log\nwhoami", "b.server": "example {\nimport a.override\n}", "loop": "import loop",
			"custom/Corefile": "example {\nview blue\n}", "log.conf": "log", "custom/log.conf": "autopath",
		})
		if !strings.HasPrefix(got, tt.want) || tt.want == "" && got != "" {
			t.Errorf("%s: got %q, want %q", tt.name, got, tt.want)
		}
	}
}

func TestRotation(t *testing.T) {
	c, err := Parse("Corefile", Files{"Corefile": `
tls://.:853 {
}
.:53, 10.2.0.0/15:53 fd00::/8 {
	loadbalance round_robin
}
dns://Plain.Example. {
}
prefer.example {
	loadbalance {
		prefer 10.0.0.0/8
	}
}
weighted.example {
	loadbalance weighted weights
}`})
	if err != nil {
		t.Fatal(err)
	}
	want := map[string]bool{
		".": true, "2.10.in-addr.arpa": true, "3.10.in-addr.arpa": true, "d.f.ip6.arpa": true,
		"plain.example": false, "prefer.example": false, "weighted.example": false,
	}
	if diff := cmp.Diff(want, c.Rotation()); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

func TestClusterZones(t *testing.T) {
	type zones = map[string]string
	const domain = "cluster.local"
	for text, want := range map[string]zones{
		". {\nkubernetes cluster.local in-addr.arpa ip6.arpa 10.96.0.0/12\n}":                     {".": "", domain: domain},
		". {\nkubernetes Cluster.Local. prod.example\n}":                                          {".": "", domain: domain, "prod.example": "prod.example"},
		"cluster.local:53 {\nkubernetes\n}":                                                       {domain: domain},
		". {\nkubernetes\n}":                                                                      {".": "", domain: domain},
		". {\nkubernetes {$DOMAIN}\n}":                                                            {".": "", domain: domain},
		".:5353 {\nhosts\n}\ncluster.local:5353 {\nhosts\n}\n.:53 {\nkubernetes cluster.local\n}": {".": "", domain: domain},
		". {\nforward . 192.0.2.1\n}":                                                             {".": ""},
		"example {\nkubernetes cluster.local\n}":                                                  {"example": ""},
		"svc.cluster.local {\nkubernetes cluster.local\n}":                                        {"svc.cluster.local": domain},

		". {\nkubernetes cluster.local\n}\nprod.svc.cluster.local {\nforward . 192.0.2.1\n}":    {".": "", domain: domain, "prod.svc.cluster.local": ""},
		". {\nkubernetes cluster.local\n}\nlocal {\nforward . 192.0.2.1\n}":                     {".": "", "local": ""},
		". {\nkubernetes cluster.local clusterset.local {\nmulticluster clusterset.local\n}\n}": {".": "", domain: domain},
		". {\nkubernetes cluster.local remote.local {\nkubeconfig /etc/kubeconfig\n}\n}":        {".": "", domain: domain},
	} {
		c, err := Parse("Corefile", Files{"Corefile": text})
		if err != nil {
			t.Fatal(err)
		}
		if diff := cmp.Diff(want, c.ClusterZones(domain)); diff != "" {
			t.Errorf("%q (-want +got):\n%s", text, diff)
		}
	}
}

// TestReadDir uses the layout that kubelet gives a ConfigMap volume.
func TestReadDir(t *testing.T) {
	dir := t.TempDir()
	for _, err := range []error{
		os.Mkdir(filepath.Join(dir, "..v1"), 0o700),
		os.WriteFile(filepath.Join(dir, "..v1", "Corefile"), []byte("."), 0o600),
		os.Symlink("..v1", filepath.Join(dir, "..data")),
		os.Symlink("..data/Corefile", filepath.Join(dir, "Corefile")),
		os.Mkdir(filepath.Join(dir, "custom"), 0o700), // the mount point of another volume
		os.WriteFile(filepath.Join(dir, "custom", "Corefile"), []byte("#"), 0o600),
	} {
		if err != nil {
			t.Fatal(err)
		}
	}
	for path, want := range map[string]Files{
		dir:                           {"Corefile": ".", "custom/Corefile": "#"},
		filepath.Join(dir, "missing"): {},
	} {
		if got, err := ReadDir(path); err != nil || !cmp.Equal(got, want) {
			t.Errorf("ReadDir(%s) = %v, %v; want %v", path, got, err, want)
		}
	}
}

// FuzzParse checks that no input panics and that errors have a position.
func FuzzParse(f *testing.F) {
	f.Add("(s) {\nacl {\nblock net *\n}\n}\n10.0.0.0/9:53 {\nimport s\n}")
	f.Fuzz(func(t *testing.T, text string) {
		c, err := Parse("Corefile", Files{"Corefile": text})
		if err == nil {
			c.Rotation()
			c.ClusterZones("cluster.local")
			c.Uncached("cluster.local")
			err = c.CheckCacheable()
		}
		if err != nil && !strings.HasPrefix(err.Error(), "Corefile:") {
			t.Errorf("error without a position: %v", err)
		}
	})
}

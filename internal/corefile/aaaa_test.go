package corefile

import (
	"reflect"
	"testing"

	"github.com/dnsguard/dnsguard/internal/dnswire"
)

func TestAAAARules(t *testing.T) {
	const (
		noData   = "template ANY AAAA {\nrcode NOERROR\n}\n"
		nxDomain = "template IN AAAA {\nrcode NXDOMAIN\n}\n"
		onlyWeb  = "template IN AAAA {\nmatch ^api ^web\nfallthrough\n}\n"
	)
	for _, tt := range []struct {
		plugins, blocks string
		web, db         AAAAEffect // for web.shop and db.pay
	}{
		{noData, "", AAAANoData, AAAANoData},
		{nxDomain, "", AAAANXDomain, AAAANXDomain},
		{"template IN AAAA .", "", AAAANoData, AAAANoData},
		{"template IN AAAA {\nauthority \". 60 SOA ns root 1 1 1 1 60\"\nfallthrough\n}", "", AAAANoData, AAAANoData},
		{"template IN AAAA example.org", "", AAAAUnchanged, AAAAUnchanged},
		{"template IN AAAA example.org Pay.svc.@.", "", AAAAUnchanged, AAAANoData},
		{onlyWeb, "", AAAANoData, AAAAUnchanged},
		{onlyWeb + nxDomain, "", AAAANoData, AAAANXDomain},
		{nxDomain + onlyWeb, "", AAAANXDomain, AAAANXDomain},
		{"template IN AAAA {\nmatch ^web\n}\n" + noData, "", AAAANoData, AAAAUnknown},
		{"template IN AAAA {\nmatch ^web\nfallthrough example.org\n}", "", AAAANoData, AAAAUnknown},

		{"rewrite stop type AAAA A", "", AAAAAsA, AAAAAsA},
		{nxDomain + "rewrite Type aaaa a", "", AAAAAsA, AAAAAsA},
		{"rewrite continue ttl regex .* 5\nrewrite type AAAA A\nrewrite ttl a.@ 5", "", AAAAAsA, AAAAAsA},

		{noData, "@ {\nkubernetes\n}", AAAAUnchanged, AAAAUnchanged},
		{noData, "pay.svc.@ {\nkubernetes @\n}", AAAANoData, AAAAUnchanged},
		{"", "pay.svc.@ {\nkubernetes @\n" + noData + "}", AAAAUnchanged, AAAANoData},
		{"bind lo\n" + noData, ". {\nbind eth0\nkubernetes @\n}", AAAAUnknown, AAAAUnknown},
	} {
		names := namesTest{plugins: tt.plugins, blocks: tt.blocks, out: "web.shop.svc.@ db.pay.svc.@"}
		c := names.corefile(t, "kubernetes @")
		names.check(t, c.AlwaysForwarded(nil, "cluster.local"))

		rules := c.AAAARules("cluster.local")
		for service, want := range map[string]AAAAEffect{"web.shop": tt.web, "db.pay": tt.db} {
			name, err := dnswire.ParseName(service + ".svc.cluster.local")
			if err != nil {
				t.Fatal(err)
			}
			if got := rules.Effect(name); got != want {
				t.Errorf("%q: Effect(%s) = %d, want %d", tt.plugins+tt.blocks, service, got, want)
			}
		}
		if !reflect.DeepEqual(rules, c.AAAARules("cluster.local")) {
			t.Errorf("%q: two readings differ", tt.plugins+tt.blocks)
		}
	}
}

func TestOtherAAAALinesAreAlwaysForwarded(t *testing.T) {
	for _, plugins := range []string{
		"template IN AAAA {\nrcode SERVFAIL\n}",
		"template IN AAAA {\nrcode REFUSED\n}",
		"template IN AAAA {\nederror 15\n}",
		"template IN AAAA {\nanswer \"{{ .Name }} AAAA ::1\"\n}",
		"template IN AAAA {\nmatch (\nfallthrough\n}",
		"template IN AAAA {\nmatch {$NAMES}\nfallthrough\n}",
		"template IN AAAA {$ZONE}",
		"template CH AAAA",
		"template IN ANY",
		"template",
		"rewrite continue type AAAA A",
		"rewrite type A AAAA",
		"rewrite ttl regex ^web 5\nrewrite type AAAA A",
	} {
		names := namesTest{plugins: plugins, all: "Corefile:"}
		c := names.corefile(t, "kubernetes @")
		names.check(t, c.AlwaysForwarded(nil, "cluster.local"))
		if got := c.AAAARules("cluster.local"); !reflect.DeepEqual(got, AAAARules{}) {
			t.Errorf("%q: AAAARules = %+v", plugins, got)
		}
	}
}

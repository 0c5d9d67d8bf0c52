package search

import (
	"strings"
	"testing"

	"github.com/dnsguard/dnsguard/internal/dnswire"
)

func TestAhead(t *testing.T) {
	p, err := New(Config{ClusterDomain: "cluster.local", Domains: []string{"corp.example", "lab.example"}, NDots: 5})
	if err != nil {
		t.Fatal(err)
	}
	known := Namespaces{"shop": {}, "cache": {}, "prod": {}, "dev": {}}
	usual := p.ListOf(Pod{Namespace: "shop"})
	const shop = ".shop.svc.cluster.local"
	tests := map[string]struct {
		qname string
		list  *List
		ns    Namespaces
		want  string

		absent string // suffix of the names that are cached as NXDOMAIN
	}{
		"own Service":                    {qname: "db" + shop},
		"own Service, SRV":               {qname: "_mongodb._tcp.db" + shop},
		"own Service, second step":       {qname: "db.svc.cluster.local"},
		"other namespace":                {qname: "redis.cache" + shop, want: "redis.cache.svc.cluster.local"},
		"other namespace, SRV":           {qname: "_redis._tcp.redis.cache" + shop, want: "_redis._tcp.redis.cache.svc.cluster.local"},
		"other namespace, full name":     {qname: "redis.cache.svc.cluster.local"},
		"other namespace, pod":           {qname: "redis-0.redis.cache" + shop, want: "redis-0.redis.cache.svc.cluster.local"},
		"with svc":                       {qname: "db.prod.svc" + shop, want: "db.prod.svc.svc.cluster.local db.prod.svc.cluster.local"},
		"external, first step":           {qname: "a.b.c" + shop, list: usual, want: "a.b.c.svc.cluster.local a.b.c.cluster.local"},
		"external, second step":          {qname: "a.b.c.svc.cluster.local"},
		"external, node's domain":        {qname: "a.b.c.corp.example", list: usual, absent: "local", want: "a.b.c.lab.example a.b.c"},
		"a cluster step is not negative": {qname: "a.b.c.corp.example", list: usual, absent: "svc.cluster.local"},
		"absolute name in node's domain": {qname: "a.b.c.corp.example", list: usual},
		"pod name in node's domain":      {qname: "a.b.cache.corp.example", list: usual, absent: "local"},
		"external, as given":             {qname: "a.b.c", list: usual, absent: "local"},
		"one dot, first step":            {qname: "github.com" + shop},
		"one dot, second step":           {qname: "github.com.svc.cluster.local", list: usual, absent: shop, want: "github.com.cluster.local"},
		"one dot, node's domain":         {qname: "github.com.corp.example", list: usual, absent: "local"},
		"deleted namespace":              {qname: "db.gone.svc.cluster.local", list: usual},
		"new namespace":                  {qname: "db.new.svc.cluster.local", list: p.ListOf(Pod{Namespace: "new"})},
		"unknown namespaces":             {qname: "web-0.web.stage" + shop, ns: Namespaces{}, want: "web-0.web.stage.svc.cluster.local"},
		"domain not in the list":         {qname: "a.b.c" + shop, list: p.ListOf(Pod{Namespace: "dev"})},
		"list without svc":               {qname: "a.b.dev" + shop, list: p.ListOf(Pod{DNSPolicy: None, Searches: []string{shop[1:], "corp.example"}})},
		"at most five": {
			qname: "a.b.c.lab.example", list: p.ListOf(Pod{Namespace: "shop", Searches: strings.Fields("s t u v w x y z")}),
			absent: "local", want: "a.b.c.s a.b.c.t a.b.c.u a.b.c.v a.b.c.w",
		},
		"the svc zone": {qname: "svc.cluster.local"},
		"a namespace":  {qname: "shop.svc.cluster.local"},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			wire, err := dnswire.ParseName(tt.qname)
			if err != nil {
				t.Fatal(err)
			}
			if tt.ns == nil {
				tt.ns = known
			}
			var got []string
			for _, n := range p.Ahead(tt.list, wire, tt.ns, func(name []byte) bool { return tt.absent != "" && strings.HasSuffix(presentation(name), tt.absent) }) {
				got = append(got, presentation(n))
			}
			if strings.Join(got, " ") != tt.want {
				t.Errorf("got  %v\nwant %s", got, tt.want)
			}
		})
	}
}

package migrate

import (
	"slices"
	"strings"
	"testing"
)

func TestOutagePlan(t *testing.T) {
	const (
		external = "__PILLAR__UPSTREAM__SERVERS__"
		enabled  = "enables the outage fallback"
		detour   = "will go through CoreDNS"
		newPods  = "a pod that starts then"
	)
	replacing := func(oldNew ...string) cluster { return cluster{replace: oldNew} }
	for name, tt := range map[string]struct {
		cluster
		servers string // for "."
		notes   []string
	}{
		"published manifest": {cluster{}, "service /etc/resolv.conf", []string{enabled, detour, newPods}},
		"own servers": {
			replacing(external, "192.0.2.1:53 192.0.2.2:5353"),
			"service 192.0.2.1 192.0.2.2:5353",
			[]string{enabled, detour, newPods},
		},
		"dnsConfig": {
			replacing("hostNetwork: true", "dnsConfig: {nameservers: [192.0.2.1]}"),
			"service /etc/resolv.conf 192.0.2.1",
			[]string{enabled, detour, newPods},
		},
		"everything through CoreDNS": {replacing(external, "10.96.0.11"), "", nil},
		"TLS": {
			replacing(external, "tls://192.0.2.1"), "", []string{"cannot forward to tls://192.0.2.1", detour, newPods},
		},
		"CoreDNS changes every name": {replacing("loadbalance", "dns64"), "", []string{"dns64 may", detour, newPods}},
		"stub zone": {
			cluster{nodeLocal: stub, coreDNS: stub},
			"service /etc/resolv.conf",
			[]string{enabled, `["." "corp.example"] will go`, newPods},
		},
		"direct": {
			cluster{nodeLocal: stub, coreDNS: stub, options: Options{Direct: true}},
			"/etc/resolv.conf",
			[]string{"will forward past", newPods},
		},
		"direct with dnsPolicy None": {
			cluster{replace: []string{"hostNetwork: true", "dnsPolicy: None\n      dnsConfig: {nameservers: [192.0.2.1]}"}, options: Options{Direct: true}},
			"192.0.2.1",
			[]string{"will forward past", newPods},
		},
		"direct, but with a plugin for all names": {
			cluster{replace: []string{external, external + `\nrewrite name prefix old new`}, options: Options{Direct: true}},
			"service /etc/resolv.conf",
			[]string{enabled, "does not support", newPods},
		},
		"serve_stale": {
			replacing("success 9984 30", "serve_stale 10m"),
			"service /etc/resolv.conf",
			[]string{enabled, detour, newPods, `stale is 10m for "cluster.local"`},
		},
	} {
		t.Run(name, func(t *testing.T) {
			p := tt.plan(t)
			var servers string
			for _, u := range p.Config.Upstreams {
				if slices.Contains(u.Zones, ".") {
					servers = strings.Join(u.Servers, " ")
				}
			}
			if servers != tt.servers {
				t.Errorf("got the servers %q, want %q", servers, tt.servers)
			}
			if !slices.EqualFunc(p.Notes, append(tt.notes, "not carried over"), strings.Contains) {
				t.Errorf("notes:\n%s\nwant them to contain %q", strings.Join(p.Notes, "\n"), tt.notes)
			}
		})
	}
}

// A hosts entry sends its name to CoreDNS, and so also the names below it.
func TestBelowHostsEntry(t *testing.T) {
	const hosts = "hosts {\n10.0.0.1 example\nfallthrough\n}"
	c := inRootBlocks(hosts, hosts)
	c.coreDNS = stub
	c.options.Direct = true
	p := c.plan(t)
	wantProblems(t, p, nil)
	if direct := p.Config.Upstreams[0].Zones; !slices.Equal(direct, []string{".", "corp.example"}) {
		t.Errorf("%q are forwarded past CoreDNS, want also the zone that only CoreDNS has", direct)
	}
}

func TestBelowWildcardEntry(t *testing.T) {
	c := inRootBlocks("hosts {\n10.0.0.1 *.example\nfallthrough\n}", "hosts {\n10.0.0.1 *.example a.example\nfallthrough\n}")
	c.options.Direct = true
	p := c.plan(t)
	wantProblems(t, p, nil)
	if direct := p.Config.Upstreams[0].Zones; !slices.Equal(direct, []string{"."}) {
		t.Errorf("%q are forwarded past CoreDNS, and so past the wildcard", direct)
	}
}

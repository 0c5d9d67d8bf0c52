package migrate

import (
	"slices"
	"strings"
	"testing"
)

func TestLog(t *testing.T) {
	for plugins, want := range map[string]string{
		"":                               "",
		"log":                            "all",
		"log . {\nclass error\n}":        "failures",
		"log . {\nclass denial error\n}": "all",
		"log a\nlog . {\nclass error\n}": "all",
	} {
		if got := inRootBlocks(plugins, "").plan(t).Config.Log.Queries; got != want {
			t.Errorf("%q: log.queries is %q, want %q", plugins, got, want)
		}
	}
}

func TestDroppedLines(t *testing.T) {
	const block = `corp {
		bufsize 1232
		dnstap /run/tap.sock
		loadbalance
		ready
		cache {
			success 100 30 10
			prefetch 1
			servfail 0
		}
		forward . 10.1.2.3 {
			policy round_robin
			prefer_udp
		}
	}`
	p := cluster{nodeLocal: block, coreDNS: "corp {\nforward . 10.1.2.3\n}", options: Options{Direct: true}}.plan(t)
	wantProblems(t, p, nil)
	list := p.Notes[len(p.Notes)-1]
	want := []string{"prometheus", "force_tcp", "bufsize", "dnstap", "loadbalance", "success 100 30 10", "servfail", "round_robin", "prefer_udp"}
	if !slices.EqualFunc(strings.Split(list, "\n")[1:], want, strings.Contains) {
		t.Errorf("%s\nwant %q", list, want)
	}
}

func TestDifferingOptions(t *testing.T) {
	const hosts = "hosts {\n10.0.0.1 db.example\nttl 5\nfallthrough\n}"
	for want, c := range map[string]cluster{
		"hosts: ttl 5":    inRootBlocks(hosts, strings.Replace(hosts, "ttl 5", "ttl 60", 1)),
		"reverse lookups": inRootBlocks(hosts, "hosts {\n10.0.0.2 node\nfallthrough\n}"),
		"lacks force_tcp": {nodeLocal: stub, coreDNS: strings.Replace(stub, "force_tcp", "expire 5s", 1)},
	} {
		if notes := strings.Join(c.plan(t).Notes, "\n"); !strings.Contains(notes, want) {
			t.Errorf("no note has %q:\n%s", want, notes)
		}
		same := inRootBlocks(hosts, hosts)
		same.nodeLocal, same.coreDNS = stub, stub
		if notes := strings.Join(same.plan(t).Notes, "\n"); strings.Contains(notes, want) {
			t.Errorf("a note has %q, although the options agree:\n%s", want, notes)
		}
	}
}

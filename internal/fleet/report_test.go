package fleet

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/dnsguard/dnsguard/internal/finding"
	"github.com/dnsguard/dnsguard/internal/status"
)

// probed returns a node that probed DNS pods, each given as "NAME ANSWERS PROBES".
func probed(name string, pods ...string) Node {
	s := &status.Status{State: "serving", Diagnosis: "fine"}
	for _, text := range pods {
		var p status.DNSPod
		fmt.Sscan(text, &p.Name, &p.Answers, &p.Probes)
		s.DNSPods = append(s.DNSPods, p)
	}
	return Responding(name, s)
}

func TestUnreachable(t *testing.T) {
	type names = []string
	for name, tt := range map[string]struct {
		nodes []Node
		want  []Unreachable
	}{
		"all respond":   {[]Node{probed("n1", "a 5 5"), probed("n2", "a 5 5")}, []Unreachable{}},
		"packet loss":   {[]Node{probed("n1", "a 1 5"), probed("n2", "a 5 5")}, []Unreachable{}},
		"not probed":    {[]Node{probed("n1", "a 0 0"), probed("n2", "a 5 5"), probed("n3")}, []Unreachable{}},
		"one IP family": {[]Node{probed("n1", "a 5 5", "a 0 5")}, []Unreachable{}},
		"one path": {
			[]Node{probed("n1", "a 0 5", "b 5 5"), probed("n2", "a 5 5", "b 5 5"), probed("n3", "a 5 5", "b 5 5")},
			[]Unreachable{{names{"a"}, names{"n1"}, 2}},
		},
		"a dead pod": {
			[]Node{probed("n2", "a 0 5", "b 5 5"), probed("n1", "a 0 5", "b 5 5")},
			[]Unreachable{{names{"a"}, names{"n1", "n2"}, 0}},
		},
		"a node that is cut off": {
			[]Node{probed("n1", "b 0 5", "a 0 5"), probed("n2", "a 5 5", "b 5 5")},
			[]Unreachable{{names{"a", "b"}, names{"n1"}, 1}},
		},
		"both": {
			[]Node{probed("n1", "a 0 5", "b 0 5"), probed("n2", "a 5 5", "b 0 5")},
			[]Unreachable{{names{"b"}, names{"n1", "n2"}, 0}, {names{"a"}, names{"n1"}, 1}},
		},
		"a pod that only one node knows": {
			[]Node{probed("n1", "a 0 5", "b 0 5"), probed("n2", "a 5 5")},
			[]Unreachable{{names{"a"}, names{"n1"}, 1}, {names{"b"}, names{"n1"}, 0}},
		},
		"other nodes are no evidence": {
			[]Node{probed("n1", "a 0 5"), Unresponsive("n2", errors.New("timeout")), WithoutDaemon("n3", "")},
			[]Unreachable{{names{"a"}, names{"n1"}, 0}},
		},
	} {
		t.Run(name, func(t *testing.T) {
			if diff := cmp.Diff(tt.want, Summarize(tt.nodes).Unreachable); diff != "" {
				t.Errorf("(-want +got):\n%s", diff)
			}
		})
	}
}

func text(nodes ...Node) string {
	var out strings.Builder
	Summarize(nodes).WriteText(&out)
	return out.String()
}

func TestWriteText(t *testing.T) {
	got := text(
		probed("n1", "ns/a 5 5", "ns/b 0 5"),
		probed("n2", "ns/a 0 5", "ns/b 0 5"),
		WithoutDaemon("n3", "the node runs windows"),
		WithoutDaemon("n4", ""),
		Responding("n5", &status.Status{State: "observing", Version: "v1", Severity: finding.Notice, Diagnosis: "a notice"}),
		Unresponsive("n6", errors.New("timeout")),
		Responding("n7", &status.Status{State: "serving", Version: "v1", Severity: finding.Degraded, Diagnosis: "slow\nn1\tforged"}),
		Responding("n8", &status.Status{Node: "n1", State: StateAbsent, Version: "v2", Severity: finding.Outage, Diagnosis: "down", Findings: []finding.Finding{finding.NoEndpoints.Newf("down")}}),
	)
	const want = `DNS has problems on 2 of 6 nodes. 1 could not be queried. dnsguard is absent from 2 other nodes.
No node gets a response from DNS pod ns/b (probed from n1, n2): check the pod's log, and policies that block nodes.
On node n2, probes of DNS pod ns/a get no response, but they do on 1 other node: check the network path between them.

NODE  STATE      VERSION  FINDING       DIAGNOSIS
n8    absent     v2       no-endpoints  down
n7    serving    v1       -             slow n1 forged
n6    unknown    -        -             timeout
n5    observing  v1       -             a notice
n3    absent     -        -             no dnsguard pod: the node runs windows
n4    absent     -        -             no dnsguard pod
n1    serving    -        -             fine
n2    serving    -        -             fine
`
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

// In a large cluster the text stays short, and still shows the nodes that differ.
func TestLargeCluster(t *testing.T) {
	var nodes []Node
	for i := range 10000 {
		nodes = append(nodes, probed(fmt.Sprintf("n%04d", i), "dead 0 5", fmt.Sprintf("p%d 0 5", i%100)))
	}
	nodes[9998].State = "observing"
	nodes[9999].Severity, nodes[9999].Diagnosis = new(finding.Outage), strings.Repeat("long ", 1<<20)
	got := text(nodes...)
	if lines := strings.Count(got, "\n"); lines > 50 || len(got) > 8<<10 {
		t.Fatalf("%d lines, %d bytes", lines, len(got))
	}
	for _, want := range []string{"1 of 10000 nodes", "dead (probed from n0000, n0001, n0002, n0003, n0004 and 9995 more)", "81 more groups", "\nn9998 ", "\nn9999 ", "(9978 more)"} {
		if !strings.Contains(got, want) {
			t.Errorf("no %q in:\n%s", want, got)
		}
	}
}

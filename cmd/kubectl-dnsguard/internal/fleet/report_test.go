package fleet

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/dnsguard/dnsguard/internal/admin/status"
	"github.com/dnsguard/dnsguard/internal/finding"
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
		"samples of different size": {
			[]Node{probed("n1", "a 0 5", "b 0 5"), probed("n2", "a 5 5", "b 5 5"), probed("n3", "a 5 5", "c 5 5")},
			[]Unreachable{{names{"a", "b"}, names{"n1"}, 1}},
		},
		"other nodes are no evidence": {
			[]Node{probed("n1", "a 0 5"), Unresponsive("n2", "dnsguard-2", errors.New("timeout")), WithoutDaemon("n3", "")},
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
		Unresponsive("n6", "dnsguard-6", errors.New("timeout")),
		Responding("n7", &status.Status{State: "serving", Version: "v1", Severity: finding.Degraded, Diagnosis: "slow\nn1\tforged"}),
		Responding("n8", &status.Status{Node: "n1", State: StateAbsent, Version: "v2", Severity: finding.Outage, Diagnosis: "down", Findings: []finding.Finding{finding.NoEndpoints.Newf("down")}}),
	)
	const want = `DNS has problems on 2 of 6 nodes. 1 could not be queried. dnsguard is absent from 2 other nodes.

SEVERITY  FINDING       NODES  EXAMPLES
outage    no-endpoints  1      n8: down
degraded  degraded      1      n7: slow n1 forged
notice    notice        1      n5: a notice
fine      fine          2      n1: fine (also n2)

No probe of DNS pod ns/b got a response (sent from n1, n2): check the pod's log, and policies that block nodes.
On node n2, probes of DNS pod ns/a get no response, but they do on 1 other node: check the network path between them.

STATE      VERSION  NODES  EXAMPLES
serving    -        2      n1, n2
absent     -        2      n3, n4
observing  v1       1      n5
unknown    -        1      n6
serving    v1       1      n7
absent     v2       1      n8

node n6: timeout

node n3: no dnsguard pod: the node runs windows
node n4: no dnsguard pod
`
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

func reporting(name string, findings ...finding.Finding) Node {
	return Responding(name, &status.Status{
		State:     "serving",
		Severity:  findings[0].Severity,
		Diagnosis: findings[0].Text,
		Findings:  findings,
	})
}

// Every finding of a node counts, once per code, severity and subject. Causes come first, however
// few nodes have them.
func TestFindings(t *testing.T) {
	rare := finding.WorkloadErrors.Newf("rare")
	rare.Severity = finding.Notice
	got := Summarize([]Node{
		reporting("n1", rare),
		reporting("n3", finding.WorkloadErrors.Newf("c"), finding.WorkloadSlow.Newf("d"), finding.ConfigRejected.Newf("e")),
		reporting("n2", finding.StaleRules.Newf("stale"), finding.WorkloadErrors.Newf("a"), finding.WorkloadErrors.Newf("b")),
	}).Findings
	want := []Finding{
		{Finding: finding.StaleRules.Newf("stale"), Nodes: []string{"n2"}},
		{Finding: finding.WorkloadErrors.Newf("a"), Nodes: []string{"n2", "n3"}},
		{Finding: finding.WorkloadSlow.Newf("d"), Nodes: []string{"n3"}},
		{Finding: finding.ConfigRejected.Newf("e"), Nodes: []string{"n3"}},
		{Finding: rare, Nodes: []string{"n1"}},
	}
	if diff := cmp.Diff(want, got, cmpopts.IgnoreUnexported(Finding{})); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

// A common subject does not hide another, and ties keep the order of the node's own list.
func TestSubjects(t *testing.T) {
	failing := func(workload string) finding.Finding {
		return finding.WorkloadErrors.About(workload).Newf("%s fails", workload)
	}
	nodes := []Node{
		reporting("x", failing("pay"), failing("db"), failing("c"), failing("b")),
		reporting("y", finding.WatchUnsynced.Newf("cause"), finding.InterceptWaiting.Newf("effect")),
	}
	for i := range 25 {
		nodes = append(nodes, reporting(fmt.Sprintf("n%02d", i), failing("cart")))
	}
	const want = `
SEVERITY  FINDING            NODES  EXAMPLES
degraded  workload-errors    25     n00: cart fails (also n01, n02 and 22 more)
degraded  workload-errors    1      x: pay fails
degraded  workload-errors    1      x: db fails
degraded  workload-errors    1      2 more: c, b
notice    watch-unsynced     1      y: cause
notice    intercept-waiting  1      y: effect
`
	if got := text(nodes...); !strings.Contains(got, want) {
		t.Errorf("got:\n%s\nwant:%s", got, want)
	}
}

// Nodes that are cut off are one group although their samples differ, and do not hide a dead pod.
func TestSamples(t *testing.T) {
	var nodes []Node
	for i := range 300 {
		s := &status.Status{State: "serving", Diagnosis: "fine", Unprobed: 305, DNSPods: []status.DNSPod{{Name: "dead", Probes: 5}}}
		for j := range 7 {
			s.DNSPods = append(s.DNSPods, status.DNSPod{Name: fmt.Sprint("dns-", (7*i+j)%312), Probes: 5, Answers: min(i/100, 1)})
		}
		nodes = append(nodes, Responding(fmt.Sprintf("n%03d", i), s))
	}
	const want = `
300 nodes probed only a sample of the DNS pods, so the counts of findings about DNS pods are lower bounds.
On 100 of them (n000, n001, n002, n003, n004 and 95 more), no sampled pod responds: check their network path to the DNS pods, and policies that block nodes.

No probe of DNS pod dead got a response (sent from n100, n101, n102, n103, n104 and 195 more): check the pod's log, and policies that block nodes.

STATE`
	if got := text(nodes...); !strings.Contains(got, want) {
		t.Errorf("got:\n%s\nwant:%s", got, want)
	}
}

func TestReasons(t *testing.T) {
	nodes := []Node{WithoutDaemon("win", "the node runs windows")}
	for i := range 30 {
		pod := fmt.Sprintf("dnsguard-%02d", i)
		nodes = append(nodes,
			Unresponsive(fmt.Sprintf("a%02d", i), "dnsguard-a", fmt.Errorf("no route to 10.0.0.%d", i)),
			Unresponsive(fmt.Sprintf("n%02d", i), pod, fmt.Errorf("ImagePullBackOff: describe pod %s", pod)))
	}
	got := text(nodes...)
	for _, want := range []string{"n04 and 25 more: ImagePullBackOff: describe pod dnsguard-00\nnode a00: no route", "\n(21 more ", "\nnode win: "} {
		if !strings.Contains(got, want) {
			t.Errorf("no %q in:\n%s", want, got)
		}
	}
}

func TestNodeCannotDisplaceOthers(t *testing.T) {
	var invented []finding.Finding
	for i := range 1000 {
		invented = append(invented, finding.Kind{Code: fmt.Sprint("x\n", i), Severity: finding.Outage}.Newf("x"))
	}
	got := text(reporting("n1", invented...), reporting("n2", finding.StaleRules.Newf("stale")))
	if !strings.Contains(got, "n2: stale") || strings.Contains(got, "x\n0") {
		t.Error(got)
	}
}

// In a large cluster the text stays short, and still shows the nodes that differ.
func TestLargeCluster(t *testing.T) {
	var nodes []Node
	for i := range 10000 {
		nodes = append(nodes, probed(fmt.Sprintf("n%04d", i), "dead 0 5", fmt.Sprintf("p%d 0 5", i%100)))
	}
	nodes[9998].State = "observing"
	nodes[9999] = reporting("n9999", finding.NoEndpoints.Newf("%s", strings.Repeat("long ", 1<<20)))
	got := text(nodes...)
	if lines := strings.Count(got, "\n"); lines > 50 || len(got) > 8<<10 {
		t.Fatalf("%d lines, %d bytes", lines, len(got))
	}
	for _, want := range []string{"1 of 10000 nodes", "dead got a response (sent from n0000, n0001, n0002, n0003, n0004 and 9994 more)", "(91 more ", " n9998\n", " n9999: long", "(also n0001, n0002 and 9996 more)"} {
		if !strings.Contains(got, want) {
			t.Errorf("no %q in:\n%s", want, got)
		}
	}
}

func TestHeadline(t *testing.T) {
	healthy := probed("healthy")
	failing := Responding("failing", &status.Status{Severity: finding.Degraded})
	silent := Unresponsive("silent", "pod", errors.New("timeout"))
	off := WithoutDaemon("off", "")
	for want, nodes := range map[string][]Node{
		"DNS is fine on 2 of 2 nodes.":                              {healthy, healthy},
		"DNS is fine on 1 of 1 node.":                               {healthy, off},
		"DNS is fine on 1 of 2 nodes. 1 could not be queried.":      {healthy, silent},
		"DNS has problems on 1 of 2 nodes.":                         {healthy, failing},
		"The state of DNS is unknown: 1 node could not be queried.": {silent, off},
	} {
		if got := Summarize(nodes).headline(); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

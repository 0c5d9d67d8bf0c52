package cluster

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/dnsguard/dnsguard/e2e/kubelab"
	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/internal/kube"
)

// TestCapacity measures what a node with dnsguard costs the cluster, for the table in
// docs/reference.md: nodes do not know each other, so many cost as many times as much.
func TestCapacity(t *testing.T) {
	if !*record {
		t.Skip("only with -record")
	}
	w := sharedWorld(t)

	cpu := func() float64 { return w.metric(w.guardPage(), "process_cpu_seconds_total") }
	used := cpu()
	<-time.After(time.Minute)
	t.Logf("without queries dnsguard takes %.2f %% of a core, kubelet's probes and its watches included", (cpu()-used)/60*100)

	const nodes = 500
	api := func(metric string) float64 { return w.metric("/metrics", metric) }
	watches, memory := api("apiserver_longrunning_requests"), api("process_resident_memory_bytes")
	config, err := w.Shell(w.soon(), ".", "cat $KUBECONFIG")
	w.must(err)
	out := new(kubelab.Log)
	p, err := w.with.Start(testbed.Command{
		Path: "/proc/self/exe", Args: []string{"-test.run=^TestFollow$"}, Env: append(os.Environ(), fmt.Sprintf("%s=%d", followers, nodes)),
		Stdout: out, Stderr: out, Files: map[string][]byte{"kubeconfig": []byte(config)},
	})
	w.must(err)
	w.await("the watches of many nodes", func(context.Context) error {
		if !strings.Contains(out.String(), "all follow") {
			return errors.New(out.Tail(5))
		}
		return nil
	})
	watches, memory = api("apiserver_longrunning_requests")-watches, api("process_resident_memory_bytes")-memory
	w.must(p.Signal(os.Kill))
	t.Logf("%d nodes: %.0f watches, which take %.0f KiB of the API server's memory for each node", nodes, watches, memory/nodes/1024)
	if watches > 4*nodes+10 {
		t.Errorf("more than four watches a node")
	}

	const namespaces = 1000
	own := func() float64 { return w.metric(w.guardPage(), "process_resident_memory_bytes") / (1 << 20) }
	small := own()
	var more strings.Builder
	for i := range namespaces {
		fmt.Fprintf(&more, "{apiVersion: v1, kind: Namespace, metadata: {name: more-%d}}\n---\n", i)
	}
	w.apply(more.String())
	t.Logf("dnsguard takes %.0f MiB, and %.0f with %d namespaces more", small, own(), namespaces)

	// A node's pods ask 200 times a second for 150 names.
	const rate, names, length = 200, 150, time.Minute
	load := testbed.Load{Server: kubelab.DNS4, Rate: rate, Queries: rate * int(length.Seconds()), Names: podNames(names)}
	asked := map[*node]float64{}
	for _, n := range []*node{w.without, w.with} {
		before := w.askedCoreDNS()
		r, err := load.Run(w.soon(), n.pod)
		w.must(err)
		if r.Answered < r.Sent*99/100 {
			t.Errorf("%s: %v", n.Name, r)
		}
		asked[n] = (w.askedCoreDNS() - before) / length.Seconds()
	}
	t.Logf("%d queries a second for %d names: CoreDNS gets %.1f of them, without dnsguard %.1f", rate, names, asked[w.with], asked[w.without])
	if asked[w.with] > asked[w.without]/10 {
		t.Errorf("CoreDNS gets more than a tenth of the queries")
	}
}

// podNames returns names of CoreDNS's that are each another one ("pods insecure").
func podNames(n int) (names []string) {
	for i := range n {
		names = append(names, fmt.Sprintf("10-1-%d-%d.default.pod.cluster.local.", i>>8, i&255))
	}
	return names
}

// askedCoreDNS returns how many queries CoreDNS's pods have had.
func (w *world) askedCoreDNS() (sum float64) {
	w.t.Helper()
	for pod := range strings.FieldsSeq(w.kubectl("-n", "kube-system", "get", "pods", "-l", dnsLabel, "-o", "name")) {
		sum += w.metric("/api/v1/namespaces/kube-system/pods/"+strings.TrimPrefix(pod, "pod/")+":9153/proxy/metrics", "coredns_dns_requests_total")
	}
	return sum
}

// metric returns the sum of a metric's values on a page that the API server has, or leads to.
func (w *world) metric(page, name string) (sum float64) {
	w.t.Helper()
	for _, m := range regexp.MustCompile(`(?m)^`+name+`(?:\{.*\})? (\S+)$`).FindAllStringSubmatch(w.kubectl("get", "--raw", page), -1) {
		value, err := strconv.ParseFloat(m[1], 64)
		w.must(err)
		sum += value
	}
	return sum
}

// followers is the variable that says how many nodes TestFollow is.
const followers = "DNSGUARD_FOLLOWERS"

// TestFollow is a process of TestCapacity: it follows the cluster as dnsguard does on many nodes.
func TestFollow(t *testing.T) {
	nodes, err := strconv.Atoi(os.Getenv(followers))
	if err != nil {
		t.Skip("TestCapacity starts it")
	}
	text, err := os.ReadFile("/run/kubeconfig")
	if err != nil {
		t.Fatal(err)
	}
	before, rest, _ := strings.Cut(string(text), "certificate-authority-data: ")
	encoded, after, _ := strings.Cut(rest, "}")
	ca, err := base64.StdEncoding.DecodeString(encoded)
	if err != nil {
		t.Fatal(err)
	}
	dns := kube.Name{Namespace: "kube-system", Name: "kube-dns"}
	for i := range nodes {
		// client-go shares connections where all is the same. No two nodes do.
		ca = append(ca, '\n')
		mine := before + "certificate-authority-data: " + base64.StdEncoding.EncodeToString(ca) + "}" + after
		if err := os.WriteFile("/run/kubeconfig", []byte(mine), 0o600); err != nil {
			t.Fatal(err)
		}
		api, err := kube.NewAPI(kube.APIConfig{Kubeconfig: "/run/kubeconfig"})
		if err != nil {
			t.Fatal(err)
		}
		w := kube.New(kube.Config{
			Source: api, Services: []kube.Name{dns}, DNSService: dns, NodeName: fmt.Sprintf("node-%d", i),
			OnChange: func(*kube.State) {}, OnProblem: func(p kube.Problem) { fmt.Println(p.Watch, p.Err) },
		})
		go w.Run(t.Context())
		for !w.Stats().Synced {
			time.Sleep(10 * time.Millisecond)
		}
	}
	fmt.Println("all follow")
	select {} // until it is killed
}

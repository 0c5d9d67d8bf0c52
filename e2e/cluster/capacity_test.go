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

// TestCapacity measures the load that one node puts on the cluster, for the table in
// docs/reference.md. Nodes are independent, so the load scales linearly.
func TestCapacity(t *testing.T) {
	if !*record {
		t.Skip("only with -record")
	}
	w := sharedFixture(t)

	cpu := func() float64 { return w.metric(w.metricsPath(), "process_cpu_seconds_total") }
	used := cpu()
	<-time.After(time.Minute)
	t.Logf("without queries dnsguard takes %.2f %% of a core, kubelet's probes and its watches included", (cpu()-used)/60*100)

	const nodes = 500
	api := func(metric string) float64 { return w.metric("/metrics", metric) }
	watches, memory := api("apiserver_longrunning_requests"), api("process_resident_memory_bytes")
	config, err := w.Shell(w.timeout(), ".", "cat $KUBECONFIG")
	w.must(err)
	out := new(kubelab.Log)
	p, err := w.with.Start(testbed.Command{
		Path: "/proc/self/exe", Args: []string{"-test.run=^TestWatchHelper$"}, Env: append(os.Environ(), fmt.Sprintf("%s=%d", watchersEnv, nodes)),
		Stdout: out, Stderr: out, Files: map[string][]byte{"kubeconfig": []byte(config)},
	})
	w.must(err)
	w.await("the watches of many nodes", func(context.Context) error {
		if !strings.Contains(out.String(), "all synced") {
			return errors.New(out.Tail(5))
		}
		return nil
	})
	watches, memory = api("apiserver_longrunning_requests")-watches, api("process_resident_memory_bytes")-memory
	w.must(p.Signal(os.Kill))
	t.Logf("%d nodes: %.0f watches, which take %.0f KiB of the API server's memory for each node", nodes, watches, memory/nodes/1024)
	if watches > 5*nodes+10 {
		t.Errorf("more than five watches per node")
	}

	const namespaces = 1000
	own := func() float64 { return w.metric(w.metricsPath(), "process_resident_memory_bytes") / (1 << 20) }
	small := own()
	var more strings.Builder
	for i := range namespaces {
		fmt.Fprintf(&more, "{apiVersion: v1, kind: Namespace, metadata: {name: more-%d}}\n---\n", i)
	}
	w.apply(more.String())
	t.Logf("dnsguard takes %.0f MiB, and %.0f with %d namespaces more", small, own(), namespaces)

	// The pod sends 200 queries per second for 150 names.
	const rate, names, length = 200, 150, time.Minute
	load := testbed.Load{Server: kubelab.DNS4, Rate: rate, Queries: rate * int(length.Seconds()), Names: podNames(names)}
	received := map[*node]float64{}
	for _, n := range []*node{w.without, w.with} {
		before := w.coreDNSQueries()
		r, err := load.Run(w.timeout(), n.pod)
		w.must(err)
		if r.Answered < r.Sent*99/100 {
			t.Errorf("%s: %v", n.Name, r)
		}
		received[n] = (w.coreDNSQueries() - before) / length.Seconds()
	}
	t.Logf("%d queries a second for %d names: CoreDNS gets %.1f of them, without dnsguard %.1f", rate, names, received[w.with], received[w.without])
	if received[w.with] > received[w.without]/10 {
		t.Errorf("CoreDNS gets more than a tenth of the queries")
	}
}

// podNames returns n distinct names that CoreDNS answers with "pods insecure".
func podNames(n int) (names []string) {
	for i := range n {
		names = append(names, fmt.Sprintf("10-1-%d-%d.default.pod.cluster.local.", i>>8, i&255))
	}
	return names
}

// coreDNSQueries returns how many queries CoreDNS's pods have had.
func (w *fixture) coreDNSQueries() (sum float64) {
	w.t.Helper()
	for pod := range strings.FieldsSeq(w.kubectl("-n", "kube-system", "get", "pods", "-l", dnsLabel, "-o", "name")) {
		sum += w.metric("/api/v1/namespaces/kube-system/pods/"+strings.TrimPrefix(pod, "pod/")+":9153/proxy/metrics", "coredns_dns_requests_total")
	}
	return sum
}

// metric returns the sum of a metric's series at an API server path.
func (w *fixture) metric(path, name string) (sum float64) {
	w.t.Helper()
	for _, m := range regexp.MustCompile(`(?m)^`+name+`(?:\{.*\})? (\S+)$`).FindAllStringSubmatch(w.kubectl("get", "--raw", path), -1) {
		value, err := strconv.ParseFloat(m[1], 64)
		w.must(err)
		sum += value
	}
	return sum
}

// watchersEnv holds the number of nodes that TestWatchHelper simulates.
const watchersEnv = "DNSGUARD_WATCHERS"

// TestWatchHelper is a child process of TestCapacity. It opens the watches of many
// nodes.
func TestWatchHelper(t *testing.T) {
	nodes, err := strconv.Atoi(os.Getenv(watchersEnv))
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
		// A different CA bundle keeps client-go from sharing one connection.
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
			OnChange: func(*kube.State) {}, OnServiceChange: func(kube.Name) {},
			OnProblem: func(p kube.Problem) { fmt.Println(p.Watch, p.Err) },
		})
		go w.Run(t.Context())
		for !w.Stats().Synced || !w.Stats().Services.Synced {
			time.Sleep(10 * time.Millisecond)
		}
	}
	fmt.Println("all synced")
	select {} // until it is killed
}

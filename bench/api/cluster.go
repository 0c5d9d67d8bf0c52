//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"sync"

	"github.com/dnsguard/dnsguard/e2e/kubelab"
	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/internal/kube"
)

// The size of the cluster. 10,000 Services is the limit that Kubernetes is tested with.
const (
	services   = 10000
	namespaces = 3000
)

const dnsManifest = `
{apiVersion: v1, kind: Service, metadata: {namespace: kube-system, name: kube-dns},
  spec: {clusterIP: %q, ports: [{name: dns, protocol: UDP, port: 53}, {name: dns-tcp, port: 53}]}}
---
{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4,
  metadata: {namespace: kube-system, name: kube-dns, labels: {kubernetes.io/service-name: kube-dns}},
  ports: [{name: dns, protocol: UDP, port: 53}, {name: dns-tcp, port: 53}], endpoints: [{addresses: [%q]}]}
`

// A headless Service is created without allocating an address, and is nearly as large as any other.
const serviceManifest = `---
{apiVersion: v1, kind: Service,
  metadata: {namespace: team-%d, name: backend-%[2]d,
    labels: {app.kubernetes.io/name: backend-%[2]d, app.kubernetes.io/component: api}},
  spec: {clusterIP: None, selector: {app.kubernetes.io/name: backend-%[2]d},
    ports: [{name: http, port: 80}, {name: metrics, port: 9090}]}}
`

// addDNS creates the DNS Service of a node.
func addDNS(ctx context.Context, c *kubelab.Cluster, dns *testbed.Service) error {
	manifest := fmt.Appendf([]byte("---"), dnsManifest, dns.Addr(true).Addr(), dns.Endpoints()[0].Addr())
	// Retry, because kube-system is created only shortly after the API server is ready.
	return kubelab.Await(ctx, "the DNS Service", func(ctx context.Context) error {
		return c.Apply(ctx, manifest, "--validate=false")
	})
}

// populate creates the Namespaces and Services, with the annotation that kubectl apply leaves.
func populate(ctx context.Context, c *kubelab.Cluster, dir string) error {
	var batches [10][]byte // each kubectl is rate-limited
	for ns := range namespaces {
		batch := &batches[ns%len(batches)]
		*batch = append(*batch, testbed.NamespaceManifest(fmt.Sprint("team-", ns))...)
		for i := ns; i < services; i += namespaces {
			*batch = fmt.Appendf(*batch, serviceManifest, ns, i)
		}
	}

	var creating sync.WaitGroup
	errs := make([]error, len(batches))
	for i, batch := range batches {
		creating.Go(func() {
			file := filepath.Join(dir, fmt.Sprintf("objects-%d.yaml", i))
			errs[i] = os.WriteFile(file, batch, 0o600)
			if errs[i] == nil {
				_, errs[i] = c.Kubectl(ctx, "create", "--save-config", "--validate=false", "-f", file)
			}
		})
	}
	creating.Wait()
	return errors.Join(errs...)
}

// apiMetric returns the sum of the series of one of the API server's metrics.
func apiMetric(ctx context.Context, c *kubelab.Cluster, name string) (sum float64, err error) {
	text, err := c.Kubectl(ctx, "get", "--raw", "/metrics")
	if err != nil {
		return 0, err
	}
	series := regexp.MustCompile(`(?m)^`+name+`(?:\{.*\})? (\S+)$`).FindAllStringSubmatch(text, -1)
	if series == nil {
		return 0, fmt.Errorf("the API server has no metric %s", name)
	}
	for _, m := range series {
		value, err := strconv.ParseFloat(m[1], 64)
		if err != nil {
			return 0, fmt.Errorf("metric %s: %w", name, err)
		}
		sum += value
	}
	return sum, nil
}

// watchAsNode opens a caching node's watches in this process, until ctx ends. Each call has its own
// relay, and therefore its own HTTP/2 connection.
func watchAsNode(ctx context.Context, c *kubelab.Cluster, dir, name string) (*kube.Watcher, error) {
	l, err := new(net.ListenConfig).Listen(ctx, "tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	context.AfterFunc(ctx, func() { _ = l.Close() })
	r := &relay{dial: c.DialAPI}
	go r.serve(ctx, l)

	kubeconfig := filepath.Join(dir, name)
	if err := os.WriteFile(kubeconfig, c.Kubeconfig(l.Addr().(*net.TCPAddr).Port), 0o600); err != nil {
		return nil, err
	}
	api, err := kube.NewAPI(kube.APIConfig{Kubeconfig: kubeconfig})
	if err != nil {
		return nil, err
	}
	w := kube.New(kube.Config{
		Source:          api,
		DNSService:      kube.Name{Namespace: "kube-system", Name: "kube-dns"},
		NodeName:        name,
		OnChange:        func(*kube.State) {},
		OnProblem:       func(kube.WatchStats) {},
		OnServiceChange: func(kube.Name) {},
	})
	go w.Run(ctx)
	return w, nil
}

package kube_test

import (
	"context"
	"fmt"

	"github.com/dnsguard/dnsguard/internal/kube"
)

// Example reads the DNS Service from a file.
func Example() {
	dns := kube.Name{Namespace: "kube-system", Name: "kube-dns"}
	ctx, stop := context.WithCancel(context.Background())
	kube.New(kube.Config{
		Source:     kube.NewFile("testdata/cluster.yaml"),
		Services:   []kube.Name{dns},
		DNSService: dns,
		OnChange: func(s *kube.State) {
			if s.Guard != nil {
				fmt.Println(s.DNS.ClusterIPs, s.Guard.Services[0].Ports[0].Endpoints[0].Addr)
				stop()
			}
		},
		OnProblem: func(p kube.WatchStats) { fmt.Println(p.Name, p.Err) },
	}).Run(ctx)
	// Output: [10.96.0.10 fd00:10:96::a] 10.244.0.2:53
}

package kube_test

import (
	"context"
	"fmt"

	"github.com/dnsguard/dnsguard/internal/kube"
)

// Print the ClusterIPs of the DNS Service, from inside a pod.
func Example() {
	api, err := kube.NewAPI(kube.APIConfig{Version: "example"})
	if err != nil {
		fmt.Println(err)
		return
	}
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	kube.New(kube.Config{
		Source:     api,
		DNSService: kube.Name{Namespace: "kube-system", Name: "kube-dns"},
		OnChange: func(s *kube.State) {
			if s.DNS != nil {
				fmt.Println(s.DNS.ClusterIPs)
				stop()
			}
		},
		OnProblem: func(p kube.WatchStats) { fmt.Println(p.Name, p.Err) },
	}).Run(ctx)
}

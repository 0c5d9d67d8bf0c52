package search_test

import (
	"fmt"

	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/resolver/search"
)

// The steps of a search for any name in example.com share three cuts.
func ExampleClusterName_Cut() {
	policy, err := search.New(search.Config{ClusterDomain: "cluster.local", NDots: 5})
	if err != nil {
		panic(err)
	}
	zone, _ := dnswire.ParseName("cluster.local")
	name, _ := dnswire.ParseName("api.example.com")
	for _, step := range policy.ListOf(search.Pod{Namespace: "shop"}).Names(name) {
		if policy.InCluster(step) {
			fmt.Println(dnswire.NameString(search.ParseClusterName(step, zone).Cut(search.Service{Absent: true})))
		}
	}
	// Output:
	// com.shop.svc.cluster.local.
	// example.com.svc.cluster.local.
	// com.cluster.local.
}

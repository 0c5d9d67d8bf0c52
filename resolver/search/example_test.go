package search_test

import (
	"fmt"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/resolver/search"
)

// The first step of a search for api.example.com predicts the other steps inside the
// cluster.
func ExamplePolicy_Ahead() {
	policy, err := search.New(search.Config{ClusterDomain: "cluster.local", NDots: 5})
	if err != nil {
		panic(err)
	}
	list := policy.ListOf(search.Pod{Namespace: "shop"})
	first, _ := dnswire.ParseName("api.example.com.shop.svc.cluster.local")
	never := func([]byte) bool { return false }
	for _, name := range policy.Ahead(list, first, search.Namespaces{"shop": {}}, never) {
		text, _, _ := dns.UnpackDomainName(name, 0)
		fmt.Println(text)
	}
	// Output:
	// api.example.com.svc.cluster.local.
	// api.example.com.cluster.local.
}

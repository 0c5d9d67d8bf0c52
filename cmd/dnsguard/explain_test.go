//go:build linux

package main

import (
	"strings"
	"testing"

	"github.com/dnsguard/dnsguard/internal/admin/inspect"
	"github.com/dnsguard/dnsguard/resolver"
)

func TestExplanationText(t *testing.T) {
	list := []string{"shop.svc.cluster.local."}
	for name, tt := range map[string]struct {
		x    resolver.Explanation
		want []string
	}{
		"a pod":                   {resolver.Explanation{Source: "pod", Client: "10.0.0.1", List: list, NDots: 5}, []string{"search list: shop.svc.cluster.local. (ndots 5), of the pod 10.0.0.1"}},
		"a namespace":             {resolver.Explanation{Source: "namespace", List: list}, []string{"of a ClusterFirst pod of the namespace"}},
		"no client":               {resolver.Explanation{Source: "none"}, []string{"search list: unknown"}},
		"a client without a list": {resolver.Explanation{Source: "none", Client: "10.0.0.1"}, []string{"none is known for 10.0.0.1"}},
		"a cut": {
			resolver.Explanation{Source: "none", Steps: []resolver.ExplainedStep{{Step: "not found", Cut: "com.cluster.local."}}},
			[]string{"not found: below the NXDOMAIN cut com.cluster.local.\n"},
		},
		"lifetimes": {
			resolver.Explanation{Steps: []resolver.ExplainedStep{{States: []resolver.ExplainedState{{TTL: 29}, {Cached: true}, {Stale: true}}}}},
			[]string{"(forwarded, 29 s)", "(cached, <1 s)", "(stale, 0 s)"},
		},
		"an error": {resolver.Explanation{Source: "none", Error: "22 why"}, []string{"extended error 22 why"}},
	} {
		t.Run(name, func(t *testing.T) {
			var out strings.Builder
			writeExplanation(&out, &inspect.Explanation{Explanation: tt.x})
			for _, want := range tt.want {
				if !strings.Contains(out.String(), want) {
					t.Errorf("output lacks %q:\n%s", want, out.String())
				}
			}
		})
	}
}

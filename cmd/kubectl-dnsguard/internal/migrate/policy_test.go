package migrate

import (
	"fmt"
	"strings"
	"testing"
)

// TestPolicies checks that a policy is reported exactly if one of its pods can reach
// NodeLocal but not CoreDNS.
func TestPolicies(t *testing.T) {
	const objects = `
kind: PodList
items:
  - {metadata: {name: coredns-1, namespace: kube-system, labels: {k8s-app: kube-dns}}, status: {podIP: 10.244.0.2}}
  - {metadata: {name: coredns-2, namespace: kube-system, labels: {k8s-app: kube-dns}}, status: {phase: Pending}}
  - {metadata: {name: web-1, namespace: shop, labels: {app: web}}}
  - {metadata: {name: web-2, namespace: shop, labels: {app: web}}}
  - {metadata: {name: job, namespace: shop, labels: {app: job}}}
  - {metadata: {name: agent, namespace: shop, labels: {app: web}}, spec: {hostNetwork: true}}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: dns, namespace: shop}
spec: {podSelector: {matchLabels: {app: web}}, policyTypes: [Egress], egress: [{to: [%s], ports: [%s]}]}
`
	const udp = "{port: 53, protocol: UDP}"
	lost := []string{"NetworkPolicy shop/dns allows DNS to NodeLocal but not to kube-dns, so its pods (2 found)"}
	for _, c := range []struct {
		name, to, ports, more string
		want                  []string
	}{
		{name: "node cache only", to: "{ipBlock: {cidr: 169.254.20.10/32}}", ports: udp, want: lost},
		{name: "ClusterIP only", to: "{ipBlock: {cidr: 10.96.0.10/32}}", ports: udp, want: lost},
		{name: "any port", to: "{ipBlock: {cidr: 169.254.0.0/16}}", want: lost},
		{name: "a range of ports", to: "{ipBlock: {cidr: 169.254.0.0/16}}", ports: "{port: 50, endPort: 60, protocol: UDP}", want: lost},
		{name: "all addresses but the pods'", to: "{ipBlock: {cidr: 0.0.0.0/0, except: [10.244.0.0/16]}}", ports: udp, want: lost},
		{name: "all addresses", to: "{ipBlock: {cidr: 0.0.0.0/0}}", ports: udp},
		{name: "kube-dns as well", to: "{ipBlock: {cidr: 169.254.20.10/32}}, {namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: kube-system}}, podSelector: {matchLabels: {k8s-app: kube-dns}}}", ports: udp},
		{name: "any peer", ports: udp},
		{name: "TCP only", to: "{ipBlock: {cidr: 169.254.20.10/32}}", ports: "{port: 53}", want: []string{"deny these workloads"}},
		{name: "another policy completes it", to: "{ipBlock: {cidr: 169.254.20.10/32}}", ports: udp, more: `---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: all, namespace: shop}
spec: {podSelector: {}, policyTypes: [Egress], egress: [{to: [{namespaceSelector: {}}]}]}
`},
		{name: "a policy of pods alone covers its own namespace", to: "{ipBlock: {cidr: 169.254.20.10/32}}, {podSelector: {}}", ports: udp, want: lost},
	} {
		t.Run(c.name, func(t *testing.T) {
			wantProblems(t, cluster{more: fmt.Sprintf(objects, c.to, c.ports) + c.more}.plan(t), c.want)
		})
	}
}

func TestDefaultDeny(t *testing.T) {
	const (
		policy = "---\n{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {namespace: shop}, spec: {policyTypes: [Egress], %s}}\n"
		pod    = "---\n{kind: Pod, metadata: {namespace: shop, name: %s}, %s}\n"
		owned  = "web-%d, labels: {app: web}, ownerReferences: [{kind: StatefulSet, name: web, controller: true}]"
	)
	var replicas, manyWorkloads strings.Builder
	for i := range 500 {
		fmt.Fprintf(&replicas, pod, fmt.Sprintf(owned, i), "")
		fmt.Fprintf(&manyWorkloads, pod, fmt.Sprint("job", i), "")
	}
	allowWeb := fmt.Sprintf(policy, "podSelector: {matchLabels: {app: web}}, egress: [to: [namespaceSelector: {}]]")

	for name, tt := range map[string]struct {
		more string
		want []string
	}{
		"replicas":       {replicas.String(), []string{"lose DNS:\n    shop statefulset/web (500 pods)\nIgnore"}},
		"many workloads": {manyWorkloads.String(), []string{"\n    and 495 more\n"}},
		"allowed":        {replicas.String() + allowWeb, nil},
		"partly allowed": {replicas.String() + allowWeb + fmt.Sprintf(pod, "job", ""), []string{"lose DNS:\n    shop pod/job\nIgnore"}},
		"host network":   {fmt.Sprintf(pod, "job", "spec: {hostNetwork: true}") + replicas.String() + allowWeb, nil},
		"scaled to zero": {
			replicas.String() + allowWeb + fmt.Sprintf(policy, "podSelector: {matchLabels: {app: batch}}"),
			[]string{"shop future pods"},
		},
		"finished":         {fmt.Sprintf(pod, "job", "status: {phase: Succeeded}"), []string{"shop pod/job"}},
		"no pods":          {"", []string{"shop future pods of networkpolicy/"}},
		"other nameserver": {fmt.Sprintf(pod, "job", "spec: {dnsPolicy: None, dnsConfig: {nameservers: [192.0.2.1]}}"), nil},
		"names NodeLocal":  {fmt.Sprintf(pod, "job", "spec: {dnsPolicy: None, dnsConfig: {nameservers: [169.254.20.10]}}"), []string{"shop pod/job"}},
	} {
		t.Run(name, func(t *testing.T) {
			wantProblems(t, cluster{more: fmt.Sprintf(policy, "podSelector: {}") + tt.more}.plan(t), tt.want)
		})
	}
}

// NodeLocal queries CoreDNS from the node's address, so its ingress policy may not admit pods.
func TestIngressPolicies(t *testing.T) {
	const policy = `
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: dns, namespace: kube-system}
spec: {%s}
`
	for spec, blocked := range map[string]bool{
		"ingress: [from: [ipBlock: {cidr: 192.168.0.0/24}]]":          true,
		"ingress: [from: [podSelector: {}]]":                          true,
		"ingress: [ports: [port: 53]]":                                true, // enough for force_tcp
		"ingress: [from: [namespaceSelector: {matchLabels: {a: b}}]]": true,
		"ingress: [from: [namespaceSelector: {}]]":                    false,
		"ingress: [ports: [{port: 53, protocol: UDP}]]":               false,
		"podSelector: {matchLabels: {app: other}}":                    false,
		"policyTypes: [Egress], egress: [{}]":                         false,
	} {
		t.Run(spec, func(t *testing.T) {
			var want []string
			if blocked {
				want = []string{"kube-system/dns restricts ingress"}
			}
			wantProblems(t, cluster{more: fmt.Sprintf(policy, spec)}.plan(t), want)
		})
	}
}

// As on Gardener, CoreDNS listens on 8053, and a policy lets it reach its own upstreams on port 53.
func TestPolicyOfDNSServers(t *testing.T) {
	const (
		ownPods  = "podSelector: {matchExpressions: [{key: k8s-app, operator: In, values: [kube-dns]}]}, "
		upstream = "egress: [ports: [{port: 53, protocol: UDP}]]"
	)
	running := withPorts(udpTo("8053"), listensOn("dns", 8053))
	noPods := withPorts(udpTo("8053"))
	withClient := running
	withClient.more += "---\n{kind: Pod, metadata: {namespace: kube-system, name: client}}\n"
	for name, tt := range map[string]struct {
		cluster
		namespace, spec string
		want            []string
	}{
		"its own pods":               {withClient, "kube-system", ownPods + upstream, nil},
		"its own pods, none found":   {noPods, "kube-system", ownPods + upstream, nil},
		"no egress, none found":      {noPods, "kube-system", ownPods, nil},
		"all pods, only CoreDNS":     {running, "kube-system", upstream, nil},
		"all pods, also a client":    {withClient, "kube-system", upstream, []string{"(1 found) would lose DNS"}},
		"all pods, none found":       {noPods, "kube-system", upstream, []string{"(0 found) would lose DNS"}},
		"its label, other namespace": {running, "shop", ownPods + upstream, []string{"(0 found) would lose DNS"}},
	} {
		t.Run(name, func(t *testing.T) {
			wantProblems(t, tt.withPolicy(tt.namespace, "policyTypes: [Egress], "+tt.spec).plan(t), tt.want)
		})
	}
}

package migrate

import (
	"fmt"
	"strings"
	"testing"
)

// withPorts returns a cluster whose DNS Service has the given ports. It has one DNS pod for each
// spec, and the client shop/web.
func withPorts(servicePorts string, podSpecs ...string) cluster {
	const dnsPod = "{kind: Pod, metadata: {namespace: kube-system, labels: {k8s-app: kube-dns}}, " +
		"status: {podIP: 10.244.0.%d}, spec: {%s}}\n---\n"
	var pods strings.Builder
	for i, spec := range podSpecs {
		fmt.Fprintf(&pods, dnsPod, 2+i, spec)
	}
	return cluster{
		replace: []string{"spec: {clusterIPs:", "spec: {ports: [" + servicePorts + "], clusterIPs:"},
		more:    pods.String() + "{kind: Pod, metadata: {namespace: shop, name: web}}\n",
	}
}

// withPolicy adds a NetworkPolicy for all pods of a namespace.
func (c cluster) withPolicy(namespace, spec string) cluster {
	const policy = "---\n{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {namespace: %s, name: dns}, spec: {%s}}\n"
	c.more += fmt.Sprintf(policy, namespace, spec)
	return c
}

func udpTo(targetPort string) string {
	return "{port: 53, protocol: UDP, targetPort: " + targetPort + "}"
}

func listensOn(name string, number int) string {
	return fmt.Sprintf("containers: [ports: [{name: %s, containerPort: %d, protocol: UDP}]]", name, number)
}

func TestNamedPorts(t *testing.T) {
	const (
		fine      = ""
		lost      = "lose DNS"
		unchecked = "/dns was not checked"
		sidecar   = "containers: [{}], initContainers: [{restartPolicy: Always, ports: [{name: dns, containerPort: 1053, protocol: UDP}]}]"
	)
	namedTarget := withPorts(udpTo("dns"), listensOn("dns", 1053))
	otherName := withPorts(udpTo("53"), listensOn("udp-53", 53))
	inRollout := withPorts(udpTo("dns"), listensOn("dns", 53), listensOn("dns", 1053))
	oldPodFailed := withPorts(udpTo("dns"), listensOn("dns", 53), listensOn("dns", 1053))
	oldPodFailed.more = strings.Replace(oldPodFailed.more, "status: {", "status: {phase: Failed, ", 1)
	for name, tt := range map[string]struct {
		cluster
		port, want string // port is the one that the policy allows
	}{
		"named target, the Service's port": {namedTarget, "53", lost},
		"named target, its number":         {namedTarget, "1053", fine},
		"named target, its name":           {namedTarget, "dns", fine},
		"named target, a range":            {namedTarget, "1000, endPort: 2000", fine},
		"a name that the pods lack":        {otherName, "dns", lost},
		"the pods' own name":               {otherName, "udp-53", fine},
		"the name of another port":         {withPorts(udpTo("1053"), listensOn("dns", 53)), "dns", lost},
		"the name of a TCP port":           {withPorts(udpTo("53"), "containers: [ports: [{name: dns, containerPort: 53}]]"), "dns", lost},
		"a sidecar's port":                 {withPorts(udpTo("dns"), sidecar), "1053", fine},
		"pods differ, one number":          {inRollout, "53", lost},
		"pods differ, the name":            {inRollout, "dns", fine},
		"a failed pod":                     {oldPodFailed, "1053", fine},
		"a pod that is no endpoint":        {withPorts(udpTo("dns"), listensOn("old", 53), listensOn("dns", 1053)), "1053", fine},
		"another UDP port comes first":     {withPorts("{port: 853, protocol: UDP, targetPort: 8853}, " + udpTo("53")), "53", fine},
		"no targetPort":                    {withPorts("{port: 53, protocol: UDP}"), "53", fine},
		"no pods, named target":            {withPorts(udpTo("dns")), "53", unchecked},
		"no pods, name in the policy":      {withPorts(udpTo("53")), "dns", unchecked},
		"no pods, two names":               {withPorts(udpTo("dns")), "udp-53", unchecked},
		"no pods, the same name":           {withPorts(udpTo("udp-53")), "udp-53", fine},
		"no pods, all ports":               {withPorts(udpTo("dns")), "null", fine},
		"a pod without its containers":     {withPorts(udpTo("53"), ""), "dns", unchecked},
	} {
		var want []string
		if tt.want != fine {
			want = []string{tt.want}
		}
		for direction, namespace := range map[string]string{"egress": "shop", "ingress": "kube-system"} {
			t.Run(name+"/"+direction, func(t *testing.T) {
				c := tt.withPolicy(namespace, direction+": [ports: [{protocol: UDP, port: "+tt.port+"}]]")
				wantProblems(t, c.plan(t), want)

				// The port does not matter without the policy, or beside one that allows everything.
				wantProblems(t, tt.plan(t), nil)
				wantProblems(t, c.withPolicy(namespace, direction+": [{}]").plan(t), nil)
			})
		}
	}
}

func TestNamedTargetPortEqualsItsNumber(t *testing.T) {
	plan := func(targetPort string) *Plan {
		c := withPorts(udpTo(targetPort), listensOn("dns", 1053))
		return c.withPolicy("shop", "egress: [ports: [{port: 53, protocol: UDP}]]").plan(t)
	}
	numbered := plan("1053")
	wantProblems(t, numbered, []string{"shop/dns allows DNS to NodeLocal but not to kube-dns"})
	wantProblems(t, plan("dns"), numbered.Problems)
}

// TestAdvisedPorts also checks that following the advice removes the problem.
func TestAdvisedPorts(t *testing.T) {
	const (
		bothNamed = "{port: 53, protocol: UDP, targetPort: dns}, {port: 53, targetPort: dns-tcp}"
		pod       = "containers: [ports: [{name: dns, containerPort: %d, protocol: UDP}, {name: dns-tcp, containerPort: 1054}]]"
	)
	for name, tt := range map[string]struct {
		cluster
		want string
	}{
		"only UDP": {withPorts(udpTo("dns"), listensOn("dns", 1053)), "{port: 1053, protocol: UDP}, {port: 1053, protocol: TCP}"},
		"no pods":  {withPorts(bothNamed), "{port: dns, protocol: UDP}, {port: dns-tcp, protocol: TCP}"},
		"pods differ": {
			withPorts(bothNamed, fmt.Sprintf(pod, 1053), fmt.Sprintf(pod, 8053)),
			"{port: 1053, protocol: UDP}, {port: 8053, protocol: UDP}, {port: 1054, protocol: TCP}",
		},
	} {
		t.Run(name, func(t *testing.T) {
			ports := "ports: [" + tt.want + "]"
			wantProblems(t, tt.withPolicy("shop", "policyTypes: [Egress]").plan(t), []string{ports})
			wantProblems(t, tt.withPolicy("shop", "egress: ["+ports+"]").plan(t), nil)
		})
	}
}

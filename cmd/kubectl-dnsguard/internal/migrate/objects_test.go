package migrate

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

func TestDNSService(t *testing.T) {
	service := func(name, app, spec string) string {
		return fmt.Sprintf("{kind: Service, metadata: {name: %s, namespace: kube-system, labels: {k8s-app: %s}}, spec: {%s}}", name, app, spec)
	}
	const dns = "clusterIP: 10.96.0.10, ports: [{port: 53, protocol: UDP}]"
	chart := service("coredns", "coredns", dns)
	labeled := service("dns", "kube-dns", dns)
	for name, tt := range map[string]struct {
		services []string
		want     string
	}{
		"name before labels":      {[]string{chart, labeled, service("kube-dns", "other", "")}, "kube-dns"},
		"kube-dns before coredns": {[]string{chart, labeled}, "dns"},
		"metrics":                 {[]string{chart, service("metrics", "kube-dns", "clusterIP: 10.96.0.9, ports: [port: 9153]")}, "coredns"},
		"NodeLocal's upstream":    {[]string{chart, service("kube-dns-upstream", "kube-dns", dns)}, "coredns"},
		"only TCP":                {[]string{service("dns", "coredns", "clusterIP: 10.96.0.9, ports: [port: 53]")}, ""},
		"headless":                {[]string{strings.Replace(chart, "10.96.0.10", "None", 1)}, ""},
		"another namespace":       {[]string{strings.Replace(chart, "kube-system", "tenant", 1)}, ""},
		"another label":           {[]string{service("dns", "other", dns)}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			var o Objects
			if err := o.Add([]byte("---\n" + strings.Join(tt.services, "\n---\n"))); err != nil {
				t.Fatal(err)
			}
			for _, order := range []string{"given", "reverse"} {
				if got := o.dnsService().Name; got != tt.want {
					t.Errorf("in the %s order: got %q, want %q", order, got, tt.want)
				}
				slices.Reverse(o.services)
			}
		})
	}
}

// withDNSApp returns a cluster in which app is the DNS Service's name, and the value of its label
// and selector k8s-app.
func withDNSApp(app string) cluster {
	c := withPorts(udpTo("53"), listensOn("udp-53", 53))
	c.replace = append(c.replace, "name: kube-dns,", "name: "+app+",", "k8s-app: kube-dns", "k8s-app: "+app)
	return c
}

func TestCoreDNSChart(t *testing.T) {
	const coreDNSPods = "podSelector: {matchLabels: {k8s-app: coredns}}"
	c := withDNSApp("coredns")

	p := c.withPolicy("shop", "egress: [to: [{namespaceSelector: {}, "+coreDNSPods+"}]]").plan(t)
	wantProblems(t, p, nil)
	if got, want := p.Config.Kubernetes.DNSService, "kube-system/coredns"; got != want {
		t.Errorf("kubernetes.dnsService is %q, want %q", got, want)
	}

	p = c.withPolicy("shop", "egress: [to: [ipBlock: {cidr: 169.254.20.10/32}]]").plan(t)
	wantProblems(t, p, []string{coreDNSPods})
}

func TestDNSServiceNotFound(t *testing.T) {
	problems := strings.Join(withDNSApp("other").plan(t).Problems, "\n")
	for _, want := range []string{"named kube-dns", "k8s-app=kube-dns or k8s-app=coredns", "NetworkPolicies are guesses"} {
		if !strings.Contains(problems, want) {
			t.Errorf("no %q in:\n%s", want, problems)
		}
	}
}

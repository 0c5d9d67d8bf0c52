//go:build linux && system

package node

import (
	"slices"
	"strings"
	"testing"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// TestExpand uses busybox nslookup, which ignores the search list for names with a dot.
func TestExpand(t *testing.T) {
	t.Parallel()
	forEachFamily(t, func(t *testing.T, f family) {
		n := newCoreDNSNode(t, testbed.KubeadmCorefile)
		n.update(func(c *cluster) {
			c.namespaces["shop"] = `dnsguard.io/expand: "true"`
			c.services["shop/set"] = testbed.ServiceSpec{Hosts: map[string]string{"a": "10.244.9.1"}}
			c.services["pay/set"] = testbed.ServiceSpec{Hosts: map[string]string{"a": "10.244.9.2"}}
			c.services["com/example"] = testbed.ServiceSpec{Hosts: map[string]string{"api": "10.244.9.3"}}
		})
		pods := map[string]*testbed.Pod{
			"shop/web":       n.addPod("shop/web"),
			"shop/out":       n.addPod("shop/out", `annotations: {dnsguard.io/expand: "false"}`),
			"pay/in":         n.addPod("pay/in", `annotations: {dnsguard.io/expand: "true"}`),
			"default/client": n.pod,
		}
		busybox := libcClientNamed(t, "busybox")
		nslookup := func(pod, name string) string {
			namespace, _, _ := strings.Cut(pod, "/")
			p, err := busybox.start(pods[pod], testbed.ResolvConf(f.clusterIP.Addr(), namespace))
			must(t, err)
			got, err := p.lookup(name)
			must(t, err)
			must(t, p.stop())
			return strings.TrimPrefix(got, "server can't find "+name+": ")
		}
		await(t, "CoreDNS to serve the Services", func() bool { return nslookup("shop/web", "api.example.com.svc.cluster.local") == "10.244.9.3" })
		if got := nslookup("shop/web", "db.pay"); got != "NXDOMAIN" {
			t.Fatalf("without dnsguard: db.pay = %q, want NXDOMAIN", got)
		}

		defer n.start("a", intercepting(n)...).stop()
		for round := range 3 { // later rounds would be answered by the kernel
			for _, tt := range []struct{ pod, name, want string }{
				{"default/client", "db.pay", "NXDOMAIN"},
				{"shop/web", "db.pay", "10.96.7.6"},
				{"shop/web", "echo.default", "10.96.7.1 fd00:10:96::7:1"},
				{"shop/web", "a.set", "10.244.9.1"},
				{"pay/in", "a.set", "10.244.9.2"},
				{"shop/out", "a.set", "NXDOMAIN"},
				{"shop/web", "api.example.com", "192.0.2.2"}, // not shadowed by com/example
				{"shop/web", "missing.pay", "NXDOMAIN"},
			} {
				if got := nslookup(tt.pod, tt.name); got != tt.want {
					t.Errorf("round %d, %s: %s = %q, want %q", round, tt.pod, tt.name, got, tt.want)
				}
			}
		}
	})
}

func libcClientNamed(t *testing.T, name string) libcClient {
	t.Helper()
	clients := libcClients(t)
	return clients[slices.IndexFunc(clients, func(c libcClient) bool { return c.name == name })]
}

//go:build linux

package node

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"path/filepath"
	"strings"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// cluster holds the API objects. Change it through node.update.
type cluster struct {
	endpoints   map[string][]clusterEndpoint // by address type
	pods        []clusterPod
	services    map[string]testbed.ServiceSpec // by "namespace/name"
	namespaces  map[string]string              // annotations by name; a namespace in use needs no entry
	extra       string                         // additional YAML documents
	noService   bool
	clusterIPs  []netip.AddrPort // of the DNS Service; empty means clusterIP4 and clusterIP6
	annotations string           // of the DNS Service
}

type clusterEndpoint struct {
	addr       netip.Addr
	conditions string
	pod        string
}

type clusterPod struct {
	name        string
	namespace   string // empty means "default"
	pod         *testbed.Pod
	annotations string
	metadata    string // other metadata fields, in YAML flow style
}

// setEndpoint adds or updates a kube-dns endpoint. Empty conditions mean ready.
func (c *cluster) setEndpoint(d *testbed.DNSPod, conditions string) {
	c.removeEndpoint(d)
	if conditions == "" {
		conditions = "{ready: true, serving: true, terminating: false}"
	}
	endpoint := clusterEndpoint{addr: d.IP4, conditions: conditions, pod: d.Name}
	c.endpoints["IPv4"] = append(c.endpoints["IPv4"], endpoint)
	if d.IP6.IsValid() {
		endpoint.addr = d.IP6
		c.endpoints["IPv6"] = append(c.endpoints["IPv6"], endpoint)
	}
}

// removeEndpoint removes a DNS pod from the EndpointSlices.
func (c *cluster) removeEndpoint(d *testbed.DNSPod) {
	for kind, all := range c.endpoints {
		var rest []clusterEndpoint
		for _, e := range all {
			if e.addr != d.IP4 && e.addr != d.IP6 {
				rest = append(rest, e)
			}
		}
		c.endpoints[kind] = rest
	}
}

// daemonPod is dnsguard's own Pod, by whose address it checks the node's name.
const daemonPod = `---
apiVersion: v1
kind: Pod
metadata: {name: dnsguard, namespace: kube-system}
spec: {nodeName: %s, hostNetwork: true, containers: [{name: dnsguard, image: dnsguard}]}
status: {phase: Running, podIP: %[2]q, podIPs: [{ip: %[2]q}]}
`

// manifest returns the objects as YAML documents.
func (c *cluster) manifest() []byte {
	var b bytes.Buffer
	fmt.Fprintf(&b, daemonPod, testbed.NodeName, listen4.Addr())
	c.writeKubeDNS(&b)
	c.writeWorkloads(&b)
	b.WriteString("---\n" + c.extra)
	return b.Bytes()
}

// writeKubeDNS writes the DNS Service and its EndpointSlices.
func (c *cluster) writeKubeDNS(b *bytes.Buffer) {
	servers := c.clusterIPs
	if len(servers) == 0 {
		servers = []netip.AddrPort{clusterIP4, clusterIP6}
	}
	if !c.noService {
		var clusterIPs []string
		for _, server := range servers {
			clusterIPs = append(clusterIPs, server.Addr().String())
		}
		fmt.Fprintf(b, `---
apiVersion: v1
kind: Service
metadata: {name: kube-dns, namespace: kube-system, annotations: {%[3]s}}
spec:
  clusterIP: %[1]q
  clusterIPs: ["%[2]s"]
  ports:
  - {name: dns, protocol: UDP, port: 53, targetPort: 53}
  - {name: dns-tcp, protocol: TCP, port: 53, targetPort: 53}
`, clusterIPs[0], strings.Join(clusterIPs, `", "`), c.annotations)
	}

	ipv6Only := len(servers) == 1 && servers[0].Addr().Is6()
	for kind, endpoints := range c.endpoints {
		if ipv6Only && kind == "IPv4" {
			continue
		}
		fmt.Fprintf(b, `---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: kube-dns-%s, namespace: kube-system, labels: {kubernetes.io/service-name: kube-dns}}
addressType: %s
ports:
- {name: dns, protocol: UDP, port: 53}
- {name: dns-tcp, protocol: TCP, port: 53}
endpoints:
`, strings.ToLower(kind), kind)
		for _, e := range endpoints {
			targetRef := fmt.Sprintf("{kind: Pod, namespace: kube-system, name: %s}", e.pod)
			fmt.Fprintf(b, "- {addresses: [%q], conditions: %s, targetRef: %s}\n", e.addr, e.conditions, targetRef)
		}
	}
}

// writeWorkloads writes the Pods, the other Services, and the Namespaces that they need.
func (c *cluster) writeWorkloads(b *bytes.Buffer) {
	namespaces := map[string]string{"default": "", "kube-system": ""}
	for _, p := range c.pods {
		namespace := cmp.Or(p.namespace, "default")
		namespaces[namespace] = ""
		pod := *p.pod
		pod.Name = p.name
		metadata := p.metadata
		if p.annotations != "" {
			metadata = fmt.Sprintf("annotations: {%s}, %s", p.annotations, metadata)
		}
		b.Write(pod.Manifest(namespace, metadata))
	}
	for key, s := range c.services {
		namespace, name, _ := strings.Cut(key, "/")
		namespaces[namespace] = ""
		b.Write(s.Manifest(namespace, name))
	}

	maps.Copy(namespaces, c.namespaces)
	for name, annotations := range namespaces {
		fmt.Fprintf(b, "---\napiVersion: v1\nkind: Namespace\nmetadata: {name: %s, annotations: {%s}}\n",
			name, annotations)
	}
}

// addDeploymentPod adds a pod named NAMESPACE/DEPLOYMENT-HASH-SUFFIX.
func (n *node) addDeploymentPod(name string) *testbed.Pod {
	parts := strings.Split(filepath.Base(name), "-")
	deployment := parts[0]
	hash := parts[1]
	labels := fmt.Sprintf("labels: {pod-template-hash: %q}", hash)
	owner := fmt.Sprintf("{apiVersion: apps/v1, kind: ReplicaSet, name: %s-%s, uid: u, controller: true}",
		deployment, hash)
	return n.addPod(name, labels, "ownerReferences: ["+owner+"]")
}

// declareLocal makes the API show that DNS pods run on this node.
func (n *node) declareLocal(pods ...*testbed.DNSPod) {
	n.update(func(c *cluster) {
		for _, d := range pods {
			c.setEndpoint(d, "{ready: true}, nodeName: "+testbed.NodeName)
			c.pods = append(c.pods, clusterPod{name: d.Name, namespace: "kube-system", pod: d.Pod})
		}
	})
}

// setUnready marks DNS pods as unready in the EndpointSlices. They keep answering, and the node's
// rules keep sending new flows to them.
func (n *node) setUnready(pods ...*testbed.DNSPod) {
	n.t.Helper()
	n.update(func(c *cluster) {
		for _, d := range pods {
			c.setEndpoint(d, "{ready: false, serving: false, terminating: false}")
		}
	})
}

// killBehindLaggingProxy kills a DNS pod and removes it from the EndpointSlices. Until
// n.Node.Proxy.Release, the node's rules send every new flow to it.
func (n *node) killBehindLaggingProxy(dead, alive *testbed.DNSPod) {
	n.t.Helper()
	must(n.t, n.DNS.SetEndpoints(testbed.Endpoints(dead)...))
	n.Node.Proxy.Hold()
	must(n.t, dead.Kill())
	n.setEndpoints(alive)
}

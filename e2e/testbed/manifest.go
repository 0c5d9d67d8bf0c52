//go:build linux

package testbed

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
)

// Manifest returns the Service and its current EndpointSlices as YAML documents. They list the
// unready endpoints as such, whether or not the rules still have them.
func (s *Service) Manifest(unready ...netip.AddrPort) []byte {
	return s.manifest(unready, "{ready: false, serving: false, terminating: false}")
}

// ManifestWithTerminating is like Manifest, for endpoints that are being deleted and have not
// failed their readiness probe yet.
func (s *Service) ManifestWithTerminating(terminating ...netip.AddrPort) []byte {
	return s.manifest(terminating, "{ready: false, serving: true, terminating: true}")
}

// manifest lists the others with the given conditions, and the Service's remaining endpoints as
// ready.
func (s *Service) manifest(others []netip.AddrPort, otherConditions string) []byte {
	ready := slices.DeleteFunc(s.Endpoints(), func(e netip.AddrPort) bool { return slices.Contains(others, e) })
	endpoints := slices.Concat(ready, others)
	var b bytes.Buffer
	fmt.Fprintf(&b, `---
apiVersion: v1
kind: Service
metadata: {name: %s, namespace: kube-system}
spec:
  clusterIP: %q
  clusterIPs:
`, s.name, s.frontends[0].Addr())
	for _, f := range s.frontends {
		fmt.Fprintf(&b, "  - %q\n", f.Addr())
	}
	b.WriteString("  ports:\n  - {name: dns, protocol: UDP, port: 53}\n  - {name: dns-tcp, protocol: TCP, port: 53}\n")
	for _, f := range s.frontends {
		kind := "IPv6"
		if f.Addr().Is4() {
			kind = "IPv4"
		}
		fmt.Fprintf(&b, `---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: %[1]s-%[2]s, namespace: kube-system, labels: {kubernetes.io/service-name: %[1]s}}
addressType: %[2]s
ports:
- {name: dns, protocol: UDP, port: 53}
- {name: dns-tcp, protocol: TCP, port: 53}
endpoints:
`, s.name, kind)
		for _, e := range ofFamily(endpoints, f.Addr().Is4()) {
			conditions := otherConditions
			if slices.Contains(ready, e) {
				conditions = "{ready: true, serving: true, terminating: false}"
			}
			fmt.Fprintf(&b, "- {addresses: [%q], conditions: %s}\n", e.Addr(), conditions)
		}
	}
	return b.Bytes()
}

// ServiceSpec describes an application's Service. Set one of its fields.
type ServiceSpec struct {
	ClusterIPs   []string
	Hosts        map[string]string // of a headless Service: address by pod hostname
	ExternalName string
	Port         int // 0 means 80
}

// Manifest returns the Service, and a headless Service's EndpointSlices, as YAML
// documents. CoreDNS serves it only if its Namespace object exists too.
func (s ServiceSpec) Manifest(namespace, name string) []byte {
	ports := fmt.Sprintf("ports: [{name: http, protocol: TCP, port: %d}]", cmp.Or(s.Port, 80))
	b := fmt.Appendf(nil, "---\napiVersion: v1\nkind: Service\nmetadata: {name: %s, namespace: %s}\n", name, namespace)
	switch {
	case s.ExternalName != "":
		return fmt.Appendf(b, "spec: {type: ExternalName, externalName: %q}\n", s.ExternalName)
	case len(s.ClusterIPs) > 0:
		return fmt.Appendf(b, "spec: {type: ClusterIP, clusterIP: %q, clusterIPs: ['%s'], %s}\n",
			s.ClusterIPs[0], strings.Join(s.ClusterIPs, "', '"), ports)
	}
	b = fmt.Appendf(b, "spec: {type: ClusterIP, clusterIP: None, clusterIPs: [None], %s}\n", ports)
	for _, version := range []int{4, 6} {
		b = fmt.Appendf(b, `---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: %[1]s-ipv%[3]d, namespace: %[2]s, labels: {kubernetes.io/service-name: %[1]s}}
addressType: IPv%[3]d
%[4]s
endpoints:
`, name, namespace, version, ports)
		for _, host := range slices.Sorted(maps.Keys(s.Hosts)) {
			addr := s.Hosts[host]
			is6 := strings.Contains(addr, ":")
			if is6 == (version == 6) {
				b = fmt.Appendf(b, "- {addresses: [%q], hostname: %s, conditions: {ready: true}}\n", addr, host)
			}
		}
	}
	return b
}

// NamespaceManifest returns Namespace objects as YAML documents.
func NamespaceManifest(names ...string) (b []byte) {
	for _, name := range names {
		b = fmt.Appendf(b, "---\napiVersion: v1\nkind: Namespace\nmetadata: {name: %s}\n", name)
	}
	return b
}

// Manifest returns the pod as a YAML document, running on NodeName. metadata holds
// additional fields in flow style, such as "labels: {app: web}".
func (p *Pod) Manifest(namespace, metadata string) []byte {
	ips := fmt.Sprintf("{ip: %q}", p.IP4)
	if p.IP6.IsValid() {
		ips += fmt.Sprintf(", {ip: %q}", p.IP6)
	}
	return fmt.Appendf(nil, `---
apiVersion: v1
kind: Pod
metadata: {name: %s, namespace: %s, %s}
spec: {nodeName: %s, dnsPolicy: ClusterFirst, containers: [{name: app, image: app}]}
status: {phase: Running, podIP: %q, podIPs: [%s]}
`, p.Name, namespace, metadata, NodeName, p.IP4, ips)
}

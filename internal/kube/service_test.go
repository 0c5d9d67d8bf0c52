package kube

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"

	"github.com/dnsguard/dnsguard/ctguard"
)

// equateComparable lets cmp compare addresses.
var equateComparable = cmpopts.EquateComparable(addrPort("[::1]:53"), addrs("::1")[0])

func TestServices(t *testing.T) {
	dns := ctguard.Port{Port: 53}
	tests := []struct {
		name   string
		change func(*corev1.Service) // of kubeadm's
		addrs  []string
		ports  []ctguard.Port
	}{
		{"kubeadm", func(*corev1.Service) {}, []string{"10.96.0.10"}, []ctguard.Port{dns}},
		{
			"dual stack, IPv6 first", func(s *corev1.Service) {
				s.Spec.ClusterIP, s.Spec.ClusterIPs = "fd00:10:96::a", []string{"fd00:10:96::a", "10.96.0.10"}
			},
			[]string{"fd00:10:96::a", "10.96.0.10"},
			[]ctguard.Port{dns},
		},
		{
			"clusterIP alone, as before dual stack", func(s *corev1.Service) { s.Spec.ClusterIPs = nil },
			[]string{"10.96.0.10"},
			[]ctguard.Port{dns},
		},
		{"no UDP", func(s *corev1.Service) { s.Spec.Ports = s.Spec.Ports[1:] }, []string{"10.96.0.10"}, nil},
		{
			"two UDP ports", func(s *corev1.Service) {
				s.Spec.Ports = append(s.Spec.Ports, corev1.ServicePort{Name: "alt", Protocol: corev1.ProtocolUDP, Port: 5353})
			},
			[]string{"10.96.0.10"},
			[]ctguard.Port{dns, {Port: 5353}},
		},
		{
			"LoadBalancer", func(s *corev1.Service) {
				s.Spec.Type = corev1.ServiceTypeLoadBalancer
				s.Spec.ExternalIPs = []string{"192.0.2.1"}
				s.Status.LoadBalancer.Ingress = []corev1.LoadBalancerIngress{
					{IP: "192.0.2.2"},
					{IP: "192.0.2.3", IPMode: new(corev1.LoadBalancerIPModeVIP)},
					{IP: "192.0.2.4", IPMode: new(corev1.LoadBalancerIPModeProxy)},
					{Hostname: "lb.example.net"},
				}
			},
			[]string{"10.96.0.10", "192.0.2.1", "192.0.2.2", "192.0.2.3"},
			[]ctguard.Port{dns},
		},
		{
			"headless", func(s *corev1.Service) {
				s.Spec.ClusterIP, s.Spec.ClusterIPs = "None", []string{"None"}
				s.Spec.ExternalIPs = []string{"192.0.2.1"}
			},
			nil, nil,
		},
		{
			"ExternalName", func(s *corev1.Service) {
				s.Spec.Type, s.Spec.ExternalName = corev1.ServiceTypeExternalName, "dns.example.net"
				s.Spec.ClusterIP, s.Spec.ClusterIPs = "", nil
			},
			nil, nil,
		},
		{
			"IPv4 with leading zeros is decimal, as for kube-proxy", func(s *corev1.Service) { s.Spec.ClusterIPs = []string{"10.096.000.010"} },
			[]string{"10.96.0.10"},
			[]ctguard.Port{dns},
		},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			want := ctguard.Service{Name: "kube-system/kube-dns", Addrs: addrs(tt.addrs...), Ports: tt.ports}
			if diff := cmp.Diff(want, guarded(dnsService(tt.change), nil), equateComparable, cmpopts.EquateEmpty()); diff != "" {
				t.Errorf("service (-want +got):\n%s", diff)
			}
		})
	}
}

func TestEndpoints(t *testing.T) {
	type sliceOf = *discoveryv1.EndpointSlice
	oneWith := func(c discoveryv1.EndpointConditions) []sliceOf {
		return []sliceOf{dnsSlice("a", []string{"10.244.0.2"}, func(s sliceOf) { s.Endpoints[0].Conditions = c })}
	}
	one := func(serving, terminating bool) []Endpoint {
		e := Endpoint{Addr: addrPort("10.244.0.2:53"), Serving: serving, Terminating: terminating}
		return []Endpoint{e}
	}
	tests := []struct {
		name   string
		slices []sliceOf
		port   string // "dns" if empty
		want   []Endpoint
	}{
		{"none", nil, "", nil},
		{"a slice without endpoints", []sliceOf{dnsSlice("a", nil)}, "", nil},
		{"a slice without ports", []sliceOf{dnsSlice("a", []string{"10.244.0.2"}, func(s sliceOf) { s.Ports = nil })}, "", nil},
		{"nil conditions", oneWith(discoveryv1.EndpointConditions{}), "", one(true, false)},
		{"ready only", oneWith(discoveryv1.EndpointConditions{Ready: new(true)}), "", one(true, false)},
		{"not ready, serving not known", oneWith(discoveryv1.EndpointConditions{Ready: new(false)}), "", one(true, false)},
		{"not ready, serving", oneWith(discoveryv1.EndpointConditions{Ready: new(false), Serving: new(true)}), "", one(true, false)},
		{"not serving", oneWith(discoveryv1.EndpointConditions{Ready: new(false), Serving: new(false)}), "", one(false, false)},
		{
			"lame duck", oneWith(discoveryv1.EndpointConditions{Ready: new(false), Serving: new(true), Terminating: new(true)}),
			"", one(true, true),
		},
		{
			"target port of OpenShift",
			[]sliceOf{dnsSlice("a", []string{"10.244.0.2"}, func(s sliceOf) { s.Ports[0].Port = new(int32(5353)) })},
			"",
			[]Endpoint{serving("10.244.0.2:5353")},
		},
		{
			"a named target port that differs from pod to pod",
			[]sliceOf{
				dnsSlice("a", []string{"10.244.0.2"}),
				dnsSlice("b", []string{"10.244.0.3"}, func(s sliceOf) { s.Ports[0].Port = new(int32(8053)) }),
			},
			"",
			[]Endpoint{serving("10.244.0.2:53"), serving("10.244.0.3:8053")},
		},
		{
			"two ports of one target",
			[]sliceOf{dnsSlice("a", []string{"10.244.0.2"}, func(s sliceOf) {
				s.Ports = append(s.Ports, discoveryv1.EndpointPort{
					Name: new("alt"), Protocol: new(corev1.ProtocolUDP), Port: new(int32(53)),
				})
			})},
			"alt",
			[]Endpoint{serving("10.244.0.2:53")},
		},
		{"TCP ports have no endpoints", []sliceOf{dnsSlice("a", []string{"10.244.0.2"}, func(s sliceOf) { s.Ports = s.Ports[1:] })}, "dns-tcp", nil},
		{
			"another port of the Service has other endpoints",
			[]sliceOf{
				dnsSlice("a", []string{"10.244.0.2"}),
				dnsSlice("b", []string{"10.244.0.3"}, func(s sliceOf) { s.Ports[0].Name = new("alt") }),
			},
			"alt",
			[]Endpoint{serving("10.244.0.3:53")},
		},
		{
			"another port of the Service has the only endpoints",
			[]sliceOf{dnsSlice("a", []string{"10.244.0.2"})},
			"alt", nil,
		},
		{
			"a port of the same name for TCP",
			[]sliceOf{dnsSlice("a", []string{"10.244.0.2"}, func(s sliceOf) {
				s.Ports[1].Name, s.Ports[1].Port = new("dns"), new(int32(5300))
			})},
			"",
			[]Endpoint{serving("10.244.0.2:53")},
		},
		{
			"the name of an only port is empty",
			[]sliceOf{dnsSlice("a", []string{"10.244.0.2"}, func(s sliceOf) {
				s.Ports = s.Ports[:1]
				s.Ports[0].Name = new("")
			})},
			"-",
			[]Endpoint{serving("10.244.0.2:53")},
		},
		{
			"a port without a number is all ports",
			[]sliceOf{dnsSlice("a", []string{"10.244.0.2"}, func(s sliceOf) { s.Ports[0].Port = nil })},
			"", nil,
		},
		{
			"a port without a protocol",
			[]sliceOf{dnsSlice("a", []string{"10.244.0.2"}, func(s sliceOf) { s.Ports[0].Protocol = nil })},
			"", nil,
		},
		{
			"only the first address counts",
			[]sliceOf{dnsSlice("a", []string{"10.244.0.2"}, func(s sliceOf) {
				s.Endpoints[0].Addresses = append(s.Endpoints[0].Addresses, "10.244.0.99")
			})},
			"",
			[]Endpoint{serving("10.244.0.2:53")},
		},
		{
			"an endpoint without an address",
			[]sliceOf{dnsSlice("a", []string{"10.244.0.2", "10.244.0.3"}, func(s sliceOf) {
				s.Endpoints[0].Addresses = nil
			})},
			"",
			[]Endpoint{serving("10.244.0.3:53")},
		},
		{
			"dual stack",
			[]sliceOf{
				dnsSlice("b", []string{"fd00::2"}, func(s sliceOf) { s.AddressType = discoveryv1.AddressTypeIPv6 }),
				dnsSlice("a", []string{"10.244.0.2"}),
			},
			"",
			[]Endpoint{serving("10.244.0.2:53"), serving("[fd00::2]:53")},
		},
		{
			"one address, two target ports, while they change",
			[]sliceOf{
				dnsSlice("a", []string{"10.244.0.2"}, func(s sliceOf) {
					s.Endpoints[0].Conditions.Ready, s.Endpoints[0].Conditions.Serving = new(false), new(false)
				}),
				dnsSlice("b", []string{"10.244.0.2"}, func(s sliceOf) { s.Ports[0].Port = new(int32(5353)) }),
			},
			"",
			[]Endpoint{{Addr: addrPort("10.244.0.2:53")}, serving("10.244.0.2:5353")},
		},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			port := "dns"
			if tt.port != "" {
				port = strings.Trim(tt.port, "-")
			}
			if diff := cmp.Diff(tt.want, endpoints(tt.slices, port), equateComparable, cmpopts.EquateEmpty()); diff != "" {
				t.Errorf("endpoints (-want +got):\n%s", diff)
			}
		})
	}
}

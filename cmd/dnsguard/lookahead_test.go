package main

import (
	"fmt"
	"net"
	"net/netip"
	"strings"
	"testing"

	"github.com/miekg/dns"
)

// startSingleNameUpstream serves an address for one name, and NXDOMAIN for all others.
func startSingleNameUpstream(t *testing.T, name string) netip.AddrPort {
	t.Helper()
	pc, err := net.ListenUDP("udp4", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	s := &dns.Server{PacketConn: pc, Handler: dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
		m := new(dns.Msg).SetRcode(q, dns.RcodeNameError)
		m.Ns = []dns.RR{&dns.SOA{Hdr: dns.RR_Header{Name: ".", Rrtype: dns.TypeSOA, Class: dns.ClassINET, Ttl: 60}, Ns: "ns.", Mbox: "h.", Minttl: 60}}
		if q.Question[0].Name == name {
			m.Rcode, m.Ns = dns.RcodeSuccess, nil
			m.Answer = []dns.RR{&dns.A{Hdr: dns.RR_Header{Name: name, Rrtype: dns.TypeA, Class: dns.ClassINET, Ttl: 60}, A: net.IPv4(192, 0, 2, 7)}}
		}
		_ = w.WriteMsg(m)
	})}
	done := make(chan error)
	go func() { done <- s.ActivateAndServe() }()
	t.Cleanup(func() {
		_ = s.Shutdown()
		<-done
	})
	return pc.LocalAddr().(*net.UDPAddr).AddrPort()
}

// The pod's search list reaches the resolver, and look-ahead is counted.
func TestLookaheadMetric(t *testing.T) {
	pods := writeFile(t, "pods.yaml", `apiVersion: v1
kind: Namespace
metadata: {name: shop}
---
apiVersion: v1
kind: Service
metadata: {name: kube-dns, namespace: kube-system}
spec: {clusterIP: 127.96.0.10, clusterIPs: [127.96.0.10], ports: [{name: dns, port: 53, protocol: UDP}]}
---
apiVersion: v1
kind: Pod
metadata: {name: client, namespace: shop}
spec: {nodeName: node1, containers: [{name: c, image: i}]}
status: {phase: Running, podIP: 127.0.0.1, podIPs: [{ip: 127.0.0.1}]}
`)
	r := start(t, startSingleNameUpstream(t, "api.example.com."), "search: {domains: [node.example]}", "guard: {enabled: false}", fmt.Sprintf("kubernetes: {source: file, file: %s, nodeName: node1}", pods))
	for _, domain := range []string{"shop.svc.cluster.local.", "svc.cluster.local.", "cluster.local.", "node.example.", ""} {
		name := "api.example.com." + domain
		m, _, err := new(dns.Client).Exchange(new(dns.Msg).SetQuestion(name, dns.TypeA), r.listen.String())
		if err != nil {
			t.Fatal(err)
		}
		if found := m.Rcode == dns.RcodeSuccess && len(m.Answer) == 1; found != (domain == "") {
			t.Fatalf("%s: %v", name, m)
		}
	}
	metrics, err := r.get("/metrics")
	if err != nil {
		t.Fatal(err)
	}
	if want := "dnsguard_search_lookahead_total 3"; !strings.Contains(metrics, want+"\n") {
		t.Errorf("/metrics has no line %s", want)
	}
}

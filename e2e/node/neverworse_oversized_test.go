//go:build linux && (system || long)

// Answers that exceed the 65,535 bytes of a message.

package node

import (
	"context"
	"fmt"
	"net"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// headlessService returns a Service with that many pods.
func headlessService(pods int) testbed.ServiceSpec {
	hosts := map[string]string{}
	for i := range pods {
		hosts[fmt.Sprintf("pod-%04d", i)] = fmt.Sprintf("10.200.%d.%d", i/250, 1+i%250)
	}
	return testbed.ServiceSpec{Hosts: hosts}
}

// lookUpSRV returns how many targets Go's resolver finds for a Service's port.
func (n *node) lookUpSRV(pod *testbed.Pod, service string) (targets int, err error) {
	resolver := net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
		return pod.Dial(ctx, network, clusterIP4.String())
	}}
	_, records, err := resolver.LookupSRV(n.t.Context(), "http", "tcp", serviceName(service))
	return len(records), err
}

// CoreDNS drops the targets' addresses first, and then SRV records.
func TestVeryLargeServices(t *testing.T) {
	t.Parallel()
	sizes := map[string]int{"fits": 600, "lacks-addresses": 850, "lacks-targets": 1200}
	n := newCoreDNSNode(t, testbed.KubeadmCorefile, func(c *cluster) {
		c.services["default/growing"] = headlessService(10)
		for name, pods := range sizes {
			c.services["default/"+name] = headlessService(pods)
		}
	})
	control := n.addPod("default/control", `annotations: {dnsguard.io/intercept: "false"}`)
	n.startCache()
	n.awaitCut(serviceName("org"))
	n.expectUncached(control)

	for name, pods := range sizes {
		queries := func() int { return n.count("_http._tcp."+serviceName(name), dns.TypeSRV) }
		want, err := n.lookUpSRV(control, name)
		must(t, err)
		controlQueries := queries()
		got, err := n.lookUpSRV(n.pod, name)
		sent := queries() - controlQueries
		t.Logf("%d pods: %d targets after %d queries; on the control, %d after %d", pods, got, sent, want, controlQueries)
		if got != want || err != nil {
			t.Errorf("%d pods: got %d targets and the error %v, want %d", pods, got, err, want)
		}
		// dnsguard asks over both transports for each of the client's two queries, and may
		// retransmit a slow one.
		if realTime && sent > 3*controlQueries {
			t.Errorf("%d pods: CoreDNS got %d queries, and %d from the control", pods, sent, controlQueries)
		}
	}

	if got, err := n.lookUpSRV(n.pod, "growing"); got != 10 {
		t.Fatalf("got %d targets and the error %v, want 10", got, err)
	}
	n.update(func(c *cluster) { c.services["default/growing"] = headlessService(850) })
	await(t, "the new targets", func() bool {
		got, _ := n.lookUpSRV(n.pod, "growing")
		return got == 850
	})
}

// newNodeWithSizedAnswers returns a node on which the TXT records of SIZE.ANYTHING.sized.test. take
// SIZE bytes with EDNS.
func newNodeWithSizedAnswers(t *testing.T) *node {
	t.Helper()
	n := newCoreDNSNodeWithoutPods(t, testbed.KubeadmCorefile)
	resolver := testenv.AddPod(t, n.Testbed, "resolver")
	serveDNS(t, resolver.Namespace, resolver.Endpoints()[0], dns.HandlerFunc(func(w dns.ResponseWriter, query *dns.Msg) {
		if !dns.IsSubDomain("sized.test.", query.Question[0].Name) {
			n.external.Server.ServeDNS(w, query)
			return
		}
		m := sizedAnswer(query)
		if w.LocalAddr().Network() == "udp" {
			m.Truncate(dns.MinMsgSize)
		}
		m.Truncate(dns.MaxMsgSize)
		_ = w.WriteMsg(m) // the client may have disconnected
	}))
	n.setNameservers(resolver.IP4)
	n.startCoreDNS()
	return n
}

func sizedAnswer(query *dns.Msg) *dns.Msg {
	const recordOverhead, textLen = 13, 200 // with a compressed owner and one string
	name := query.Question[0].Name
	size, _ := strconv.Atoi(dns.SplitDomainName(name)[0]) // 0 gives an empty answer
	m := new(dns.Msg).SetReply(query).SetEdns0(1232, false)
	m.RecursionAvailable = true
	header := dns.RR_Header{Name: name, Rrtype: dns.TypeTXT, Class: dns.ClassINET, Ttl: 30}
	for left := size - m.Len(); left > 0; {
		length := left - recordOverhead
		if length > textLen+recordOverhead {
			length = textLen
		}
		m.Answer = append(m.Answer, &dns.TXT{Hdr: header, Txt: []string{strings.Repeat("x", length)}})
		left -= recordOverhead + length
	}
	return m
}

func TestEverySizeAroundTheLimit(t *testing.T) {
	t.Parallel()
	n := newNodeWithSizedAnswers(t)
	control := n.addPod("default/control", `annotations: {dnsguard.io/intercept: "false"}`)
	n.startCache()
	n.awaitCut(serviceName("org"))
	n.expectUncached(control)

	type shape struct {
		rcode, records int
		truncated      bool
	}
	ask := func(from *testbed.Namespace, network, name string) shape {
		ctx, cancel := context.WithTimeout(t.Context(), answerTime)
		defer cancel()
		m, err := testbed.Query(ctx, from, network, clusterIP4, name, dns.TypeTXT)
		must(t, err)
		if network == "udp" {
			m.Answer = nil // the resolver's own truncation decides how many CoreDNS sends
		}
		return shape{m.Rcode, len(m.Answer), m.Truncated}
	}
	for size := dns.MaxMsgSize - 24; size <= dns.MaxMsgSize+24; size++ {
		for i, p := range n.clientPaths() {
			name := fmt.Sprint(size, ".path", i, ".sized.test.")
			want := ask(control.Namespace, p.network, name)
			if p.network == "tcp" && (want.records == 0 || want.truncated != (size > dns.MaxMsgSize)) {
				t.Fatalf("%d bytes: CoreDNS sent %+v", size, want)
			}
			for range 2 { // the second response may be cached
				if got := ask(p.ns, p.network, name); got != want {
					t.Errorf("%d bytes, %v: got %+v, CoreDNS sends %+v", size, p, got, want)
				}
			}
		}
	}
}

// TC over TCP without any record is a server's fault, and says nothing about the answer's size.
func TestEmptyTruncatedResponseKeepsStaleAnswer(t *testing.T) {
	t.Parallel()
	const name = "a.broken.example."
	n := newNode(t)
	var broken atomic.Bool
	server := testenv.AddPod(t, n.Testbed, "broken")
	serveDNS(t, server.Namespace, server.Endpoints()[0], dns.HandlerFunc(func(w dns.ResponseWriter, query *dns.Msg) {
		reply := new(dns.Msg).SetReply(query)
		reply.Truncated = broken.Load()
		if !reply.Truncated {
			header := dns.RR_Header{Name: query.Question[0].Name, Rrtype: dns.TypeA, Class: dns.ClassINET, Ttl: 1}
			reply.Answer = []dns.RR{&dns.A{Hdr: header, A: net.ParseIP(uncachedAddr)}}
		}
		_ = w.WriteMsg(reply) // the daemon may have closed the connection
	}))
	n.start("a", fmt.Sprintf("upstreams: [{zones: [broken.example], servers: [%v]}]", server.IP4))
	must(t, n.query(n.pod.Namespace, "tcp", listen4, name))

	broken.Store(true)
	await(t, "a stale answer", func() bool {
		m := n.reply("tcp", listen4, name, dns.TypeA)
		if len(m.Answer) == 0 {
			t.Fatalf("the answer is lost:\n%v", m)
		}
		return extendedError(m) == int(dns.ExtendedErrorCodeStaleAnswer)
	})
	// Over UDP a client gets the server's truncated response, and retries.
	if got := n.getaddrinfo(testbed.Glibc, n.pod.Namespace, listen4, name); got != uncachedAddr {
		t.Errorf("glibc got %s, want %s", got, uncachedAddr)
	}
}

package testbed_test

import (
	"net/netip"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// TestSmoke is the whole program at work, once: it starts on a node, a pod's queries
// are answered, and when a DNS pod leaves the EndpointSlice its flow goes. `make test`
// runs it beside the tests that need no kernel.
func TestSmoke(t *testing.T) {
	testenv.CheckLeaks(t)
	l := testenv.New(t)
	pods := testenv.AddDNS(t, l, "dns-a", "dns-b")
	client := testenv.AddPod(t, l, "client")
	server := l.DNS.Addr(true)
	ask := func() {
		t.Helper()
		reply, err := testbed.Query(t.Context(), client.Namespace, "udp", server, "www.example.com.", dns.TypeA)
		if err != nil || reply.Rcode != dns.RcodeSuccess || len(reply.Answer) == 0 {
			t.Fatalf("ask %v: %v, %v", server, reply, err)
		}
	}
	// endpoint is where the client's flow leads: to one of the DNS pods, or nowhere.
	endpoint := func() (to netip.AddrPort) {
		flows, err := l.Node.Flows()
		if err != nil {
			t.Fatal(err)
		}
		for _, f := range flows {
			if f.Client.Addr() == client.IP4 {
				to = f.Endpoint
			}
		}
		return to
	}

	ask() // by kube-proxy's path, which leaves a flow
	gone := endpoint()
	d, err := testbed.StartDaemon(t.Context(), buildDaemon(t), l)
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := d.Stop(); err != nil {
			t.Error(err)
		}
	}()
	ask()

	stays := pods[0].Endpoints()
	if stays[0] == gone {
		stays = pods[1].Endpoints()
	}
	if err := d.Tell(stays...); err != nil {
		t.Fatal(err)
	}
	for deadline := time.Now().Add(20 * time.Second); endpoint() == gone; {
		if time.Now().After(deadline) {
			t.Fatalf("the flow to %v stays", gone)
		}
		time.Sleep(10 * time.Millisecond) // the kernel would tell, but only of flows of its own namespace
	}
	ask()
}

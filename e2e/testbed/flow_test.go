//go:build linux

package testbed_test

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

func TestFillConntrack(t *testing.T) {
	n := testenv.NewNamespace(t, "node")
	for _, count := range []int{275, 25} {
		if err := n.FillConntrack(count); err != nil {
			t.Fatal(err)
		}
	}
	for _, family := range []string{"ipv4", "ipv6"} {
		list, err := n.Run(t.Context(), "", "conntrack", "-L", "-f", family)
		if err != nil {
			t.Fatal(err)
		}
		if got := strings.Count(list, "[ASSURED]"); got != 150 {
			t.Errorf("%d assured %s entries, want 150:\n%s", got, family, list)
		}
	}
}

func TestAwaitDeletion(t *testing.T) {
	tb := testenv.New(t)
	testenv.AddDNS(t, tb, "dns-a")
	testenv.Must(t, tb.Node.Sysctl("net.netfilter.nf_conntrack_udp_timeout", "3600"))
	for _, name := range []string{"a", "b"} {
		pod := testenv.AddPod(t, tb, name)
		_, err := testbed.Query(t.Context(), pod.Namespace, "udp", tb.DNS.Addr(true), "cluster.local.", dns.TypeSOA)
		testenv.Must(t, err)
	}
	flows, err := tb.Node.Flows()
	if err != nil || len(flows) != 2 {
		t.Fatalf("Flows() = %v, %v; want two", flows, err)
	}
	cancelled, cancel := context.WithCancel(t.Context())
	cancel()
	for i, want := range []error{context.Canceled, nil} {
		testenv.Must(t, tb.Node.DeleteFlow(flows[i]))
		if _, err := tb.Node.AwaitDeletion(cancelled, flows...); !errors.Is(err, want) {
			t.Errorf("with %d of 2 flows deleted: error %v, want %v", i+1, err, want)
		}
	}
}

//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// zone has the default TTL of CoreDNS's kubernetes plugin, so that cached answers
// expire during the demo. Names under "uncached" cannot be cached at all.
const zone = `$TTL 5
@ SOA ns.dns hostmaster 1 7200 1800 86400 5
*.shop.svc A 10.96.7.1
*.uncached.svc 0 A 10.96.7.2
`

// node is a testbed with two fake CoreDNS pods and a client pod.
type node struct {
	*testbed.Testbed
	dns    []*testbed.DNSPod
	client *testbed.Pod
	daemon *testbed.Daemon // nil until start

	exe, settings string // for start
}

func newNode(ctx context.Context, exe, settings string) (*node, error) {
	tb, err := testbed.New()
	if err != nil {
		return nil, err
	}
	n := &node{Testbed: tb, exe: exe, settings: settings}
	if err := n.addPods(ctx); err != nil {
		return nil, errors.Join(err, tb.Close())
	}
	return n, nil
}

func (n *node) addPods(ctx context.Context) error {
	cluster, err := testbed.ParseZone("cluster.local.", zone)
	if err != nil {
		return err
	}
	for i := range 2 {
		d, err := n.AddDNS(ctx, fmt.Sprint("coredns-", i), cluster, testbed.ExternalZone())
		if err != nil {
			return err
		}
		n.dns = append(n.dns, d)
	}
	n.client, err = n.AddPod("client")
	if err != nil {
		return err
	}
	return n.setEndpoints(n.dns...)
}

// setEndpoints updates kube-proxy's rules and the EndpointSlices.
func (n *node) setEndpoints(pods ...*testbed.DNSPod) error {
	if err := n.DNS.SetEndpoints(testbed.Endpoints(pods...)...); err != nil {
		return err
	}
	return n.API.SetObjects(n.DNS.Manifest(), testbed.NamespaceManifest("shop"), n.client.Manifest("shop", ""))
}

// start starts dnsguard and waits until it is ready.
func (n *node) start(ctx context.Context) (err error) {
	n.daemon, err = n.StartDaemon(ctx, n.exe, n.settings)
	return err
}

// received returns how many queries the DNS pods have received, including probes.
func (n *node) received() (sum int) {
	for _, d := range n.dns {
		udp, tcp := d.Server.Total()
		sum += udp + tcp
	}
	return sum
}

// serverOf returns the index of a DNS pod that received a query for name, or -1.
func (n *node) serverOf(name string) int {
	for i, d := range n.dns {
		if d.Server.Counts()[testbed.Question{Name: name, Type: dns.TypeA}] > 0 {
			return i
		}
	}
	return -1
}

//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"slices"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// clusterZone has the default TTL of CoreDNS's kubernetes plugin, so that cached answers
// expire during the demo. Names under "uncached" cannot be cached at all.
const clusterZone = `$TTL 5
@ SOA ns.dns hostmaster 1 7200 1800 86400 5
cart.shop.svc A 10.96.7.1
catalog.shop.svc A 10.96.7.2
checkout.shop.svc A 10.96.7.3
payment.shop.svc A 10.96.7.4
*.uncached.svc 0 A 10.96.7.5
`

const externalZone = `$TTL 300
@ SOA ns hostmaster 1 7200 1800 86400 300
* A 192.0.2.1
$GENERATE 1-100 large A 198.51.100.$
`

const (
	clusterTTL     = 5 * time.Second
	largeAddresses = 100
)

func zones() ([]*testbed.Zone, error) {
	cluster, clusterErr := testbed.ParseZone("cluster.local.", clusterZone)
	external, externalErr := testbed.ParseZone("example.com.", externalZone)
	return []*testbed.Zone{cluster, external}, errors.Join(clusterErr, externalErr)
}

// listenerOnly binds the link-local address. A user namespace allows neither eBPF nor, on recent
// kernels, the rules that redirect to the listener.
const listenerOnly = "intercept: {mode: none}\nlisten: [169.254.20.10]\n"

// node is a client and its fake CoreDNS pods: a testbed, or just sockets on loopback.
type node struct {
	*testbed.Testbed // nil on loopback
	dns              []*testbed.DNSPod
	client           *testbed.Pod
	nameserver       netip.AddrPort
	daemon           *testbed.Daemon // nil until start
	close            func() error

	exe, settings string // for start
}

func newNode(ctx context.Context, exe, settings string) (*node, error) {
	tb, err := testbed.New()
	if err != nil {
		return nil, err
	}
	n := &node{Testbed: tb, nameserver: tb.DNS.Addr(true), close: tb.Close, exe: exe, settings: settings}
	if err := n.addPods(ctx); err != nil {
		return nil, errors.Join(err, tb.Close())
	}
	return n, nil
}

func (n *node) addPods(ctx context.Context) error {
	served, err := zones()
	if err != nil {
		return err
	}
	for i := range 2 {
		d, err := n.AddDNS(ctx, fmt.Sprint("coredns-", i), served...)
		if err != nil {
			return err
		}
		n.dns = append(n.dns, d)
	}
	n.client, err = n.AddPod("client")
	if err != nil {
		return err
	}
	if err := n.DNS.SetEndpoints(testbed.Endpoints(n.dns...)...); err != nil {
		return err
	}
	return n.publish(n.DNS.Manifest())
}

// publish gives the API server a manifest of the DNS Service, and the client's objects.
func (n *node) publish(service []byte) error {
	return n.API.SetObjects(service, testbed.NamespaceManifest("shop"), n.client.Manifest("shop", ""))
}

// terminate does what Kubernetes and kube-proxy do when a DNS pod is deleted: new flows go to the
// other pods, and existing ones stay. TestIncident in e2e/cluster checks this and remove against
// the real ones.
func (n *node) terminate(pod *testbed.DNSPod) error {
	others := slices.DeleteFunc(slices.Clone(n.dns), func(d *testbed.DNSPod) bool { return d == pod })
	if err := n.DNS.SetEndpoints(testbed.Endpoints(others...)...); err != nil {
		return err
	}
	return n.publish(n.DNS.ManifestWithTerminating(pod.Endpoints()...))
}

// remove takes a terminating pod out of the EndpointSlices, and deletes the conntrack entries that
// lead to it.
func (n *node) remove(pod *testbed.DNSPod) error {
	flows, err := n.Node.Flows()
	for _, f := range flows {
		if !slices.Contains(pod.Endpoints(), f.Endpoint) {
			continue
		}
		if deleteErr := n.Node.DeleteFlow(f); !errors.Is(deleteErr, fs.ErrNotExist) { // the guard may be faster
			err = errors.Join(err, deleteErr)
		}
	}
	return errors.Join(err, n.publish(n.DNS.Manifest()))
}

// start starts dnsguard and waits until it is ready.
func (n *node) start(ctx context.Context) (err error) {
	if n.settings == listenerOnly {
		n.nameserver = netip.MustParseAddrPort("169.254.20.10:53")
		if err := n.Node.AddAddress(n.nameserver.Addr()); err != nil {
			return err
		}
	}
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

// serverOf returns a DNS pod that received a query for name, or nil.
func (n *node) serverOf(name string) *testbed.DNSPod {
	for _, d := range n.dns {
		if d.Server.Counts()[testbed.Question{Name: name, Type: dns.TypeA}] > 0 {
			return d
		}
	}
	return nil
}

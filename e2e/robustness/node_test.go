//go:build linux

package robustness

import (
	"bytes"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/dnsguard/dnsguard/e2e/robustness/check"
	"github.com/dnsguard/dnsguard/e2e/testbed"
)

const replicas = 2 // of CoreDNS

// node is the guarded node or the control, with the cluster around it.
type node struct {
	*world
	*testbed.Testbed
	daemon    *daemon            // nil on the control
	dataplane *testbed.Dataplane // nil with kube-proxy
	resolvers []server           // behind CoreDNS
	stub      server             // for stubZone
	dns       []*testbed.DNSPod  // owned by the faults of the target dnsPods
	pods      sync.Map           // *testbed.Pod by kind of client

	mu      sync.Mutex // guards objects and the Testbed's own methods
	objects objects
}

// server is a DNS server outside the cluster.
type server struct {
	*testbed.DNSServer
	addr netip.Addr
}

// objects is the part of the cluster's state that faults change.
type objects struct {
	version     int // of the names
	port        int // of the clients' Services
	switchedOff bool
	dnsDeleted  bool
	unready     []netip.AddrPort // endpoints of kube-dns
	manifests   []byte           // additional objects
}

// populate starts everything but dnsguard.
func (n *node) populate() error {
	if err := n.nft(policyTable); err != nil {
		return err
	}
	for _, c := range clients {
		if c.Host {
			continue
		}
		p, err := n.AddPod(c.Kind)
		if err != nil {
			return err
		}
		n.pods.Store(c.Kind, p)
		if c.denied || c.late {
			if err := n.setDenied(c.Kind, true); err != nil {
				return err
			}
		}
	}

	if err := n.addServers(); err != nil {
		return err
	}
	err := errors.Join(
		n.update(func(o *objects) { o.port = 80 }),
		n.setZones(0),
		n.setServerFaults(healthyResolver),
	)
	if err != nil {
		return err
	}
	return n.scaleUp()
}

// addServers starts the server of stubZone, and one resolver, or two for direct forwarding.
func (n *node) addServers() error {
	servers := make([]server, 2)
	if n.direct {
		servers = make([]server, 3)
	}
	for i := range servers {
		p, err := n.AddRemotePod("resolver")
		if err != nil {
			return err
		}
		s, err := testbed.NewDNSServer(n.t.Context(), p.Namespace, nil, p.Endpoints()...)
		if err != nil {
			return err
		}
		n.t.Cleanup(func() { s.Close() })
		servers[i] = server{s, p.IP4}
		if n.overIPv6 {
			servers[i].addr = p.IP6
		}
	}
	n.stub, n.resolvers = servers[0], servers[1:]
	return nil
}

// setServerFaults applies faults to all servers behind CoreDNS.
func (n *node) setServerFaults(f testbed.Faults) error {
	err := n.stub.SetFaults(f)
	for _, r := range n.resolvers {
		err = errors.Join(err, r.SetFaults(f))
	}
	return err
}

func (n *node) pod(kind string) *testbed.Pod {
	p, _ := n.pods.Load(kind)
	return p.(*testbed.Pod)
}

func (n *node) namespaceOf(c *client) *testbed.Namespace {
	if c.Host {
		return n.Node.Namespace
	}
	return n.pod(c.Kind).Namespace
}

// replacePod gives a client a new pod, whose policy applies from its start.
func (n *node) replacePod(kind, name string, denied bool) error {
	n.mu.Lock()
	p, err := n.ReplacePod(n.pod(kind), name)
	n.mu.Unlock()
	if err != nil {
		return err
	}
	n.pods.Store(kind, p)
	return errors.Join(n.setDenied(kind, denied), n.publish())
}

// update changes the objects and publishes them in the API server.
func (n *node) update(change func(*objects)) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	o := &n.objects
	change(o)

	b := append(testbed.NamespaceManifest("default", "kube-system"), o.manifests...)
	for _, c := range clients {
		b = append(b, testbed.NamespaceManifest(c.Kind)...)
		if !c.Host {
			b = append(b, n.pod(c.Kind).Manifest("default", c.podMetadata())...)
		}
		for _, name := range c.names(o.version, 0, 0) {
			b = append(b, bytes.ReplaceAll(name.manifest, []byte("port: 80"), fmt.Append(nil, "port: ", o.port))...)
		}
	}

	service := n.DNS.Manifest(o.unready...)
	if o.switchedOff {
		const annotated = `metadata: {annotations: {dnsguard.io/intercept: "false"}, `
		service = bytes.Replace(service, []byte("metadata: {"), []byte(annotated), 1)
	}
	if o.dnsDeleted {
		service = nil
	}
	return n.API.SetObjects(b, service)
}

func (n *node) publish() error { return n.update(func(*objects) {}) }

// setZones gives the servers a version of the external names.
func (n *node) setZones(version int) error {
	public := fmt.Sprintf("$TTL %d\n@ SOA ns hostmaster 1 7200 1800 86400 %[1]d\n", externalTTL/time.Second)
	private := public
	for _, c := range clients {
		for _, name := range append(c.names(version, 0, 0), c.corefileNames(false)...) {
			public += name.records
			private += name.stubRecords
		}
	}
	zone, err := testbed.ParseZone("example.com.", public)
	stub, stubErr := testbed.ParseZone(stubZone, private)
	hostile, hostileErr := hostileZone()
	if err := errors.Join(err, stubErr, hostileErr); err != nil {
		return err
	}
	for _, r := range n.resolvers {
		r.SetZones(zone, hostile, testbed.RootZone())
	}
	n.stub.SetZones(stub)
	return nil
}

// scaleUp starts the missing CoreDNS replicas and makes n.dns the endpoints of kube-dns.
func (n *node) scaleUp() error {
	for len(n.dns) < replicas {
		n.mu.Lock()
		p, err := n.AddRemotePod("coredns")
		n.mu.Unlock()
		if err != nil {
			return err
		}
		c, err := p.StartCoreDNS(n.t.Context(), n.programs.coreDNS, n.corefile(), n.nameservers()...)
		if err != nil {
			return err
		}
		n.dns = append(n.dns, &testbed.DNSPod{Pod: p, CoreDNS: c})
	}
	return n.setEndpoints(n.dns...)
}

// setEndpoints updates kube-proxy and the EndpointSlices.
func (n *node) setEndpoints(pods ...*testbed.DNSPod) error {
	rewrite := func() error { return n.DNS.SetEndpoints(testbed.Endpoints(pods...)...) }
	return errors.Join(n.syncProxy(rewrite), n.publish())
}

// syncProxy rewrites kube-proxy's rules and then deletes stale UDP flows, as kube-proxy
// does. A control without that would fail so often that it would hide dnsguard's failures.
func (n *node) syncProxy(rewrite func() error) error {
	defer n.open(check.Transition, "")()
	if err := rewrite(); err != nil {
		return err
	}
	flows, err := n.Node.Flows()
	for _, f := range flows {
		if f.Frontend == n.DNS.Addr(f.Frontend.Addr().Is4()) && !slices.Contains(n.DNS.Endpoints(), f.Endpoint) {
			n.Node.DeleteFlow(f) // it may have expired, or dnsguard was faster
		}
	}
	return err
}

// policyTable enforces NetworkPolicies that deny all egress.
const policyTable = `table inet netpol {
	set denied { type ifname; }
	chain egress { type filter hook forward priority 0; iifname @denied drop; }
}`

func (n *node) setDenied(kind string, denied bool) error {
	n.mu.Lock() // against flushRuleset
	defer n.mu.Unlock()
	if n.dataplane != nil {
		return n.dataplane.SetPolicy(n.pod(kind), testbed.Policy{Deny: denied})
	}
	element := fmt.Sprintf("element inet netpol denied { %s }\n", n.pod(kind).HostLink())
	if denied {
		return n.nft("add " + element)
	}
	// Deleting an element that does not exist is an error, so add it first.
	return n.nft("add " + element + "delete " + element)
}

// flushRuleset deletes all nftables rules, as the reload of a host firewall can. The policy
// engine and kube-proxy restore theirs at once.
func (n *node) flushRuleset() error {
	n.mu.Lock()
	defer n.mu.Unlock()
	policies, err := n.Node.Run(n.t.Context(), "", "nft", "list table inet netpol")
	if err != nil {
		return err
	}
	return errors.Join(n.nft("flush ruleset\n"+policies), n.syncProxy(n.Node.Proxy.Release))
}

func (n *node) nft(script string) error { return n.nftIn(n.Node.Namespace, script) }

func (n *node) nftIn(ns *testbed.Namespace, script string) error {
	_, err := ns.Run(n.t.Context(), script+"\n", "nft", "-f", "-")
	return err
}

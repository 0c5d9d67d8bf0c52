//go:build linux

package testbed

import (
	"errors"
	"fmt"
	"net/netip"
	"sync"

	"github.com/cilium/ebpf"
)

// Translation is where a [Dataplane] replaces a ClusterIP with an endpoint.
type Translation int

const (
	// AtSocket translates in connect and sendmsg, for the nodes and their pods. No packet carries
	// the ClusterIP, and tc drops any that does. A connected socket keeps a removed endpoint.
	AtSocket Translation = iota
	// InTC translates pods' packets on their veths, and only the nodes' own sockets at the socket.
	// A flow keeps its endpoint until that is removed.
	InTC
)

// String returns the constant's name.
func (t Translation) String() string { return [...]string{"AtSocket", "InTC"}[t] }

// Transport is how a [Dataplane] carries packets between the node and remote pods.
type Transport int

const (
	// Native uses the uplink, eth0.
	Native Transport = iota
	// VXLAN uses the external (collect_md) device [TunnelInterface], over IPv4. The VNI is the
	// sender's identity.
	VXLAN
	// SideLink uses the veth [SideInterface], which does not have the default route.
	SideLink
)

// String returns the constant's name.
func (t Transport) String() string { return [...]string{"Native", "VXLAN", "SideLink"}[t] }

// The interfaces that a [Transport] adds to the node and the gateway.
const (
	TunnelInterface = "overlay0"
	SideInterface   = "side0"
)

// DataplaneConfig configures a [Dataplane].
type DataplaneConfig struct {
	// Interface names the host device, by which a dataplane is recognized: "cilium_host",
	// "bpfin.cali" or any other name. It is required, and changes no behaviour.
	Interface   string
	Translation Translation
	Transport   Transport
	// Legacy delivers to pods with bpf_redirect, which passes the egress hook of their veth,
	// instead of bpf_redirect_peer, which skips it.
	Legacy bool
	// RevealPeer lets getpeername return the endpoint of a translated socket, as with Calico.
	// Otherwise it returns the ClusterIP, as with Cilium.
	RevealPeer bool
}

// Policy is a pod's egress policy for UDP and TCP. The zero value allows everything. It applies
// at once, also to existing flows, but never to the pod's replies.
type Policy struct {
	Deny bool     // drop everything; overrides DNS
	DNS  *DNSRule // if set, allow only port 53 and the addresses resolved under the rule
}

// Dataplane is a model of an eBPF dataplane that replaces kube-proxy, such as Cilium or Calico's.
// It was written from their documented and observable behaviour, and has never been compared
// with a running Cilium. It is safe for concurrent use.
//
// The gateway acts as a second node for remote pods. Every pod has an identity of its own, and
// packets with a forged source are dropped. Packets between pods bypass netfilter. As with Calico
// or Cilium's endpoint routes, the node keeps a route to each pod's veth, and the veth has a
// program in both directions. All programs end their hook's chain. They attach last, with tcx.
//
// Not modelled: netkit, encryption, masquerading, Local Redirect Policies, destroying sockets,
// expiry of flows and resolved addresses, proxying DNS over TCP (it is allowed unfiltered),
// policy for ICMP, translation in tc of fragments and ICMP errors, and a pod that reaches itself
// through a Service in tc.
type Dataplane struct {
	config        DataplaneConfig
	sockets       *socketHooks
	local, remote *nodeAgent
	proxy         *dnsProxy // on the local node

	mu         sync.Mutex
	identities map[*Pod]uint32
}

// StartDataplane replaces kube-proxy with a [Dataplane], which runs until the testbed is closed.
// It follows [Service.SetEndpoints] and [Proxy.Hold], for up to 16 endpoints per family, and
// includes pods that are added later. The node may be in use, but sockets that already exist may
// miss translation at the socket.
//
// While any Dataplane runs, this process is in a cgroup of its own. The error wraps
// [ErrNoDataplane] if the host lacks a prerequisite. After an error, close the testbed.
func (tb *Testbed) StartDataplane(c DataplaneConfig) (*Dataplane, error) {
	if tb.dataplane != nil {
		return nil, errors.New("start the dataplane: the testbed already has one")
	}
	d := &Dataplane{config: c, identities: map[*Pod]uint32{}}
	if err := d.start(tb); err != nil {
		return nil, errors.Join(fmt.Errorf("start the dataplane: %w", err), d.close())
	}
	tb.dataplane = d
	return d, nil
}

// ErrNoDataplane means that this host cannot run a [Dataplane].
var ErrNoDataplane = errors.New("the model dataplane needs Linux 6.6, " +
	"a writable cgroup v2 hierarchy and, for a tunnel, vxlan")

func (d *Dataplane) start(tb *Testbed) (err error) {
	d.sockets, err = newSocketHooks(d.config.RevealPeer)
	if err != nil {
		return err
	}

	local, remote, err := tb.connectNodes(d.config)
	if err != nil {
		return err
	}
	d.local, err = newNodeAgent(d.config, local, remote)
	if err != nil {
		return err
	}
	d.remote, err = newNodeAgent(d.config, remote, local)
	if err != nil {
		return err
	}

	d.proxy = newDNSProxy(d.local)
	err = errors.Join(d.proxy.listen(), d.sockets.include(local.Namespace), d.sockets.include(remote.Namespace))
	for _, p := range tb.pods {
		err = errors.Join(err, d.addPod(p))
	}
	if err != nil {
		return err
	}
	return tb.Node.Proxy.replaceWith(d.setService)
}

// addPod gives a pod a new identity and no policy, even if it has an earlier pod's addresses.
func (d *Dataplane) addPod(p *Pod) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	identity := uint32(tcIdentityIDENTITY_FIRST_POD) + uint32(len(d.identities))
	d.identities[p] = identity
	home, other := d.agentsOf(p)
	err := errors.Join(
		home.addPod(p, identity),
		other.setMember(p.addresses(), tcMember{Location: tcLocationLOCATION_OTHER_NODE, Identity: identity}),
	)
	if err == nil && d.config.Translation == AtSocket {
		err = d.sockets.include(p.Namespace)
	}
	if err != nil {
		return fmt.Errorf("connect pod %s to the dataplane: %w", p.Name, err)
	}
	return nil
}

// agentsOf returns the agent of the pod's node, and the other one.
func (d *Dataplane) agentsOf(p *Pod) (home, other *nodeAgent) {
	if p.port.node == d.local.node.Namespace {
		return d.local, d.remote
	}
	return d.remote, d.local
}

// setService programs one frontend.
func (d *Dataplane) setService(frontend netip.AddrPort, endpoints []netip.AddrPort) error {
	service := tcService{Count: uint32(len(endpoints))}
	if len(endpoints) > len(service.Backends) {
		return fmt.Errorf("program %v: more than %d endpoints", frontend, len(service.Backends))
	}
	for i, e := range endpoints {
		service.Backends[i] = bpfEndpoint(e)
	}
	for _, m := range []*ebpf.Map{d.sockets.objects.Services, d.local.maps.Services, d.remote.maps.Services} {
		if err := m.Put(bpfEndpoint(frontend), service); err != nil {
			return fmt.Errorf("program %v: %w", frontend, err)
		}
	}
	return nil
}

func bpfEndpoint(from netip.AddrPort) (e tcEndpoint) {
	e.Address.Bytes = from.Addr().As16()
	e.Port = uint32(from.Port())
	return e
}

// SetPolicy replaces the pod's egress policy. Addresses that the pod has resolved through the
// proxy stay known. A remote pod cannot have a [DNSRule].
func (d *Dataplane) SetPolicy(p *Pod, policy Policy) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	home, _ := d.agentsOf(p)
	egress := tcEgressEGRESS_ALLOW
	switch {
	case policy.Deny:
		egress = tcEgressEGRESS_DENY
	case policy.DNS != nil && home != d.local:
		return fmt.Errorf("set the policy of pod %s: the gateway has no DNS proxy", p.Name)
	case policy.DNS != nil:
		egress = tcEgressEGRESS_FQDN
		d.proxy.setRule(p, d.identities[p], *policy.DNS)
	}
	if err := home.setEgress(p, egress); err != nil {
		return fmt.Errorf("set the policy of pod %s: %w", p.Name, err)
	}
	return nil
}

// ShutOut makes the server's ingress policy drop UDP and TCP from the client's identity. That
// includes queries that the DNS proxy forwards from the client's address.
func (d *Dataplane) ShutOut(server, client *Pod) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	home, _ := d.agentsOf(server)
	pair := tcIdentityPair{Server: d.identities[server], Client: d.identities[client]}
	if err := home.maps.ShutOut.Put(pair, true); err != nil {
		return fmt.Errorf("shut pod %s out of pod %s: %w", client.Name, server.Name, err)
	}
	return nil
}

// Restart imitates a restart of the node's agent. It loads the tc programs again and attaches them
// ahead of all others if first is set, and otherwise last. The DNS
// proxy moves to new sockets. Flows and policies are kept, and no packet is lost.
func (d *Dataplane) Restart(first bool) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if err := errors.Join(d.local.reload(first), d.proxy.listen()); err != nil {
		return fmt.Errorf("restart the dataplane: %w", err)
	}
	return nil
}

// close releases what has been started. Interfaces and filters end with their namespaces.
func (d *Dataplane) close() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	var errs []error
	if d.proxy != nil {
		d.proxy.close()
	}
	for _, a := range []*nodeAgent{d.local, d.remote} {
		if a != nil {
			errs = append(errs, a.close())
		}
	}
	if d.sockets != nil {
		errs = append(errs, d.sockets.close())
	}
	return errors.Join(errs...)
}

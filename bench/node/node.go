package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// variant is the cache that runs on a node.
type variant int

const (
	noCache variant = iota
	nodeLocal
	unbound
	dnsguard
	numVariants
)

func (v variant) String() string {
	return [...]string{"no cache", "NodeLocal", "unbound", "dnsguard"}[v]
}

// nodeLocalCorefile has the settings of NodeLocal DNSCache's default manifest, without
// the reverse zones, which this workload does not query. 10.96.0.11 is its
// kube-dns-upstream Service.
const nodeLocalCorefile = `cluster.local:53 {
    errors
    cache {
        success 9984 30
        denial 9984 5
    }
    reload
    loop
    bind 169.254.20.10 10.96.0.10
    forward . 10.96.0.11 {
        force_tcp
    }
    prometheus :9253
}
.:53 {
    errors
    cache 30
    reload
    loop
    bind 169.254.20.10 10.96.0.10
    forward . /etc/resolv.conf
    prometheus :9253
}
`

// unboundConf puts unbound in the same place, with its defaults except for the same TTL limit.
const unboundConf = `server:
  directory: /run
  username: ""
  chroot: ""
  use-syslog: no
  logfile: /dev/null
  interface: 169.254.20.10
  interface: 10.96.0.10
  access-control: 0.0.0.0/0 allow
  module-config: iterator
  cache-max-ttl: 30
forward-zone:
  name: cluster.local
  forward-addr: 10.96.0.11
forward-zone:
  name: .
  forward-addr: %v
`

// nodeLocalRules are equivalent to its NOTRACK rules for port 53.
const nodeLocalRules = `table ip nodelocal {
    set local { type ipv4_addr; elements = { 169.254.20.10, 10.96.0.10 }; }
    chain prerouting {
        type filter hook prerouting priority raw
        ip daddr @local meta l4proto { tcp, udp } th dport 53 notrack
    }
    chain output {
        type filter hook output priority raw
        ip daddr @local meta l4proto { tcp, udp } th dport 53 notrack
        ip saddr @local meta l4proto { tcp, udp } th sport 53 notrack
    }
}
`

// counterRules count new conntrack entries: only the packet that creates an entry
// reaches these hooks unconfirmed. Connections made by the CoreDNS pods (%v, %v)
// are excluded, because in a cluster those pods run on other nodes.
const counterRules = `table inet bench {
    counter entries {}
    chain count {
        ip saddr { %v, %v } return
        ct state new ct status & confirmed == 0 counter name entries
    }
    chain postrouting { type filter hook postrouting priority 200; jump count; }
    chain input { type filter hook input priority 200; jump count; }
}
`

// node is a testbed with CoreDNS, an external resolver, the clients and a cache.
type node struct {
	*testbed.Testbed
	scenario
	variant  variant
	pods     []*testbed.Pod
	coredns  []*testbed.DNSPod
	resolver *testbed.DNSPod // the external one
	external *testbed.Capture
	upstream *testbed.Service // kube-dns-upstream; nil without a peer
	objects  []byte           // in the API server, except kube-dns
	stubs    []*stubPool      // by client
	cache    *testbed.Process // nil for noCache
}

func newNode(ctx context.Context, o options, s scenario, v variant) (*node, error) {
	tb, err := testbed.New()
	if err != nil {
		return nil, err
	}
	n := &node{Testbed: tb, scenario: s, variant: v}
	if err := n.setUp(ctx, o); err != nil {
		n.close()
		return nil, err
	}
	return n, nil
}

func (n *node) close() {
	_ = n.Close()
	for _, p := range n.stubs {
		p.close()
	}
}

func (n *node) setUp(ctx context.Context, o options) error {
	services, zone, err := records()
	if err != nil {
		return err
	}
	external, err := n.AddDNS(ctx, "external", zone, testbed.RootZone())
	if err != nil {
		return err
	}
	n.resolver = external
	if n.external, err = testbed.NewCapture(external.Pod); err != nil {
		return err
	}
	if err := errors.Join(external.Server.SetFaults(testbed.Faults{Delay: n.delay}), n.API.SetObjects(services)); err != nil {
		return err
	}
	corefile := strings.Replace(testbed.KubeadmCorefile, "ttl 30", fmt.Sprint("ttl ", n.ttl), 1)
	for i := range 2 {
		d, err := n.AddCoreDNS(ctx, fmt.Sprint("coredns-", i), o.coredns, corefile, external.IP4)
		if err != nil {
			return err
		}
		n.coredns = append(n.coredns, d)
	}
	pods, err := n.addClients(o)
	if err != nil {
		return err
	}
	n.objects = slices.Concat(services, pods)
	_, err = nft(ctx, n.Node.Namespace, fmt.Sprintf(counterRules, n.coredns[0].IP4, n.coredns[1].IP4))
	err = errors.Join(err, n.DNS.SetEndpoints(testbed.Endpoints(n.coredns...)...), n.API.SetObjects(n.objects, n.DNS.Manifest()))
	if err != nil {
		return err
	}
	return n.startCache(ctx, o, external.IP4)
}

func (n *node) startCache(ctx context.Context, o options, external netip.Addr) error {
	switch n.variant {
	case nodeLocal:
		return n.startPeer(ctx, testbed.Command{
			Path: o.coredns, Args: []string{"-quiet", "-conf", "/run/Corefile"}, Stderr: os.Stderr,
			Files: map[string][]byte{"Corefile": []byte(nodeLocalCorefile), "etc/resolv.conf": fmt.Appendln(nil, "nameserver", external)},
		})
	case unbound:
		return n.startPeer(ctx, testbed.Command{
			Path: "unbound", Args: []string{"-d", "-p", "-c", "/run/unbound.conf"}, Stderr: os.Stderr,
			Files: map[string][]byte{"unbound.conf": fmt.Appendf(nil, unboundConf, external)},
		})
	case dnsguard:
		d, err := n.StartDaemon(ctx, o.dnsguard, testbed.Intercepting)
		if err != nil {
			return err
		}
		n.cache = d.Process
	}
	return nil
}

// addClients starts the clients and returns the API objects of their pods.
func (n *node) addClients(o options) (pods []byte, err error) {
	for c := range client(n.clients()) {
		ns := n.Node.Namespace
		if n.sidecars || !c.onHost() {
			pod, err := n.AddPod(fmt.Sprint("client-", c))
			if err != nil {
				return nil, err
			}
			ns, pods = pod.Namespace, append(pods, pod.Manifest(c.namespace(), "")...)
			n.pods = append(n.pods, pod)
		}
		var resolvOptions []string
		if n.sidecars {
			resolvOptions = []string{"no-aaaa"}
		} else if c.usesTCP() {
			resolvOptions = []string{"use-vc"}
		}
		pool := &stubPool{start: func() (*testbed.Stub, error) {
			stub, err := testbed.StartStub(ns, testbed.Command{Path: o.glibc}, testbed.ResolvConf(n.DNS.Addr(true).Addr(), c.namespace(), resolvOptions...))
			if err == nil && n.fault != nil {
				stub.Timeout = abandonAfter
			}
			return stub, err
		}}
		stub, err := pool.start()
		if err != nil {
			return nil, err
		}
		pool.put(stub)
		n.stubs = append(n.stubs, pool)
	}
	return pods, nil
}

// startPeer runs a cache with NodeLocal DNSCache's addresses and rules.
func (n *node) startPeer(ctx context.Context, cache testbed.Command) error {
	upstream, err := n.Node.Proxy.AddService("kube-dns-upstream", netip.MustParseAddrPort("10.96.0.11:53"))
	if err != nil {
		return err
	}
	n.upstream = upstream
	_, err = nft(ctx, n.Node.Namespace, nodeLocalRules)
	err = errors.Join(err, upstream.SetEndpoints(n.DNS.Endpoints()...),
		n.Node.AddAddress(netip.MustParseAddr("169.254.20.10")), n.Node.AddAddress(n.DNS.Addr(true).Addr()))
	if err != nil {
		return err
	}
	if n.cache, err = n.Node.Start(cache); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	return n.cache.Await(ctx, func() error {
		_, err := testbed.Query(ctx, n.Node.Namespace, "udp", n.DNS.Addr(true), "cluster.local.", dns.TypeSOA)
		return err
	})
}

// nft runs an nft script and returns its output.
func nft(ctx context.Context, ns *testbed.Namespace, script string) (string, error) {
	cmd := exec.CommandContext(ctx, "nft", "-f", "-")
	cmd.Stdin = strings.NewReader(script)
	var out []byte
	if err := ns.Do(func() (err error) { out, err = cmd.CombinedOutput(); return err }); err != nil {
		return "", fmt.Errorf("nft: %w: %s", err, out)
	}
	return string(out), nil
}

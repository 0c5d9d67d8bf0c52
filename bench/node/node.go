package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/bench/internal/proc"
	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// variant is the cache that runs on a node.
type variant int

const (
	noCache variant = iota
	nodeLocal
	dnsguard
	numVariants
)

func (v variant) String() string { return [...]string{"no cache", "NodeLocal", "dnsguard"}[v] }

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
	variant  variant
	ttl      int
	coredns  []*testbed.DNSPod
	external *testbed.Capture
	stubs    []*testbed.Stub  // by client
	cache    *testbed.Process // nil for noCache
}

func newNode(ctx context.Context, o options, v variant, ttl int) (*node, error) {
	tb, err := testbed.New()
	if err != nil {
		return nil, err
	}
	n := &node{Testbed: tb, variant: v, ttl: ttl}
	if err := n.setUp(ctx, o); err != nil {
		n.close()
		return nil, err
	}
	return n, nil
}

func (n *node) close() {
	_ = n.Close() // kills the clients, so their exit status means nothing
	for _, s := range n.stubs {
		_ = s.Close()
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
	if n.external, err = testbed.NewCapture(external.Pod); err != nil {
		return err
	}
	if err := errors.Join(external.Server.SetFaults(testbed.Faults{Delay: externalDelay}), n.API.SetObjects(services)); err != nil {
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
	_, err = n.nft(ctx, fmt.Sprintf(counterRules, n.coredns[0].IP4, n.coredns[1].IP4))
	err = errors.Join(err, n.DNS.SetEndpoints(testbed.Endpoints(n.coredns...)...), n.API.SetObjects(services, pods, n.DNS.Manifest()))
	if err != nil {
		return err
	}
	switch n.variant {
	case nodeLocal:
		return n.startNodeLocal(ctx, o, external.IP4)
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
	for c := range client(numPods + numHosts) {
		ns := n.Node.Namespace
		if !c.onHost() {
			pod, err := n.AddPod(fmt.Sprint("client-", c))
			if err != nil {
				return nil, err
			}
			ns, pods = pod.Namespace, append(pods, pod.Manifest(c.namespace(), "")...)
		}
		var resolvOptions []string
		if c.usesTCP() {
			resolvOptions = []string{"use-vc"}
		}
		stub, err := testbed.StartStub(ns, testbed.Command{Path: o.glibc}, testbed.ResolvConf(n.DNS.Addr(true).Addr(), c.namespace(), resolvOptions...))
		if err != nil {
			return nil, err
		}
		n.stubs = append(n.stubs, stub)
	}
	return pods, nil
}

func (n *node) startNodeLocal(ctx context.Context, o options, external netip.Addr) error {
	upstream, err := n.Node.Proxy.AddService("kube-dns-upstream", netip.MustParseAddrPort("10.96.0.11:53"))
	if err != nil {
		return err
	}
	_, err = n.nft(ctx, nodeLocalRules)
	err = errors.Join(err, upstream.SetEndpoints(n.DNS.Endpoints()...),
		n.Node.AddAddress(netip.MustParseAddr("169.254.20.10")), n.Node.AddAddress(n.DNS.Addr(true).Addr()))
	if err != nil {
		return err
	}
	n.cache, err = n.Node.Start(testbed.Command{
		Path: o.coredns, Args: []string{"-quiet", "-conf", "/run/Corefile"}, Stderr: os.Stderr,
		Files: map[string][]byte{"Corefile": []byte(nodeLocalCorefile), "etc/resolv.conf": fmt.Appendln(nil, "nameserver", external)},
	})
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	return n.cache.Await(ctx, func() error {
		_, err := testbed.Query(ctx, n.Node.Namespace, "udp", n.DNS.Addr(true), "cluster.local.", dns.TypeSOA)
		return err
	})
}

// nft runs an nft script on the node and returns its output.
func (n *node) nft(ctx context.Context, script string) (string, error) {
	cmd := exec.CommandContext(ctx, "nft", "-f", "-")
	cmd.Stdin = strings.NewReader(script)
	var out []byte
	if err := n.Node.Do(func() (err error) { out, err = cmd.CombinedOutput(); return err }); err != nil {
		return "", fmt.Errorf("nft: %w: %s", err, out)
	}
	return string(out), nil
}

// counter names something that is counted on a node.
type counter int

const (
	clusterQueries  counter = iota // at CoreDNS, for names under cluster.local
	externalQueries                // for other names, at CoreDNS or sent directly to the external resolver
	probeQueries                   // SOA and NS queries, which no client sends
	conntrackEntries
	cpuMicroseconds // of the cache process
	numCounters
)

// result is the measurement of one node.
type result struct {
	ttl       int
	counts    [numCounters]int
	latencies []time.Duration // of all lookups, sorted
	failed    int             // lookups that did not return the target's address
}

func (n *node) measure(ctx context.Context, o options) (result, error) {
	random := rand.New(rand.NewPCG(o.seed, 0))
	if _, err := n.replay(ctx, schedule(random, o.warmup)); err != nil {
		return result{}, err
	}
	before, err := n.counts(ctx)
	if err != nil {
		return result{}, err
	}
	r, err := n.replay(ctx, schedule(random, o.duration))
	if err != nil {
		return r, err
	}
	if r.counts, err = n.counts(ctx); err != nil {
		return r, err
	}
	for c := range numCounters {
		r.counts[c] -= before[c]
	}
	return r, nil
}

// replay runs the lookups. A client that is still waiting delays its next lookup.
func (n *node) replay(ctx context.Context, lookups map[client][]lookup) (result, error) {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	r, start := result{ttl: n.ttl}, time.Now()
	var mu sync.Mutex
	var wg sync.WaitGroup
	for c := range lookups {
		wg.Go(func() {
			for _, l := range lookups[c] {
				select {
				case <-time.After(l.at - time.Since(start)):
				case <-ctx.Done():
					return
				}
				sent := time.Now()
				out, err := n.stubs[c].Lookup(l.target.nameFor(c))
				latency := time.Since(sent)
				if err != nil {
					fail(err)
					return
				}
				mu.Lock()
				r.latencies = append(r.latencies, latency)
				if !strings.HasPrefix(out, l.target.address()+"\n") {
					r.failed++
				}
				mu.Unlock()
			}
		})
	}
	wg.Wait()
	slices.Sort(r.latencies)
	return r, context.Cause(ctx)
}

// counts returns the totals since the node was created.
func (n *node) counts(ctx context.Context) (counts [numCounters]int, err error) {
	for _, capture := range []*testbed.Capture{n.coredns[0].CoreDNS.Capture, n.coredns[1].CoreDNS.Capture, n.external} {
		queries, err := capture.Queries()
		if err != nil {
			return counts, err
		}
		for _, q := range queries {
			switch from := q.Client.Addr(); {
			case from == n.coredns[0].IP4 || from == n.coredns[1].IP4: // already counted at CoreDNS
			case q.Type == dns.TypeSOA || q.Type == dns.TypeNS:
				counts[probeQueries]++
			case dns.IsSubDomain("cluster.local.", q.Name):
				counts[clusterQueries]++
			default:
				counts[externalQueries]++
			}
		}
	}
	if n.cache != nil {
		cpu, err := proc.CPU(n.cache.Pid())
		if err != nil {
			return counts, err
		}
		counts[cpuMicroseconds] = int(cpu.Microseconds())
	}
	out, err := n.nft(ctx, "list counter inet bench entries")
	if err != nil {
		return counts, err
	}
	_, packets, _ := strings.Cut(out, "packets")
	if _, err := fmt.Sscan(packets, &counts[conntrackEntries]); err != nil {
		return counts, fmt.Errorf("parse nft counter %q: %w", out, err)
	}
	return counts, nil
}

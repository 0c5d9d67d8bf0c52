//go:build linux

package robustness

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/sync/errgroup"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// A flood comes from a neighbor of the clients, on both nodes. Its own queries are not judged.
// The rates are limited to what CoreDNS sustains on the control. e2e/node has heavier floods.

// hostileZone is the zone of an attacker. Its answers take about 60 KB. Those for the names
// under "compressed" take 1 MB without name compression.
var hostileZone = sync.OnceValues(func() (*testbed.Zone, error) {
	text := []byte("$TTL 30\n@ SOA ns hostmaster 1 7200 1800 86400 30\n")
	text = fmt.Appendln(text, "text TXT", strings.Repeat(strings.Repeat("x", 250)+" ", 240))
	for subnet := range 15 {
		text = fmt.Appendf(text, "$GENERATE 1-250 *.compressed A 198.18.%d.$\n", subnet)
	}
	return testbed.ParseZone("hostile.test.", string(text))
})

var hugeDomain = strings.Repeat(strings.Repeat("x", 50)+".", 4) + "compressed.hostile.test"

// floodFault runs a flood from a new pod.
func floodFault(name string, flood func(context.Context, *node, *testbed.Pod) error) *fault {
	sustain := func(ctx context.Context, n *node) error {
		p, err := n.addNeighbor(name)
		if err != nil {
			return err
		}
		// A flood whose answers are errors would be harmless.
		m, err := testbed.Query(ctx, p.Namespace, "tcp", n.DNS.Addr(true), hugeDomain, dns.TypeA)
		if err != nil || len(m.Answer) == 0 {
			return errors.Join(fmt.Errorf("%s: the neighbor cannot resolve its huge answer", name), err)
		}
		if err := flood(ctx, n, p); !errors.Is(err, context.DeadlineExceeded) {
			return err
		}
		return nil
	}
	return &fault{name: name, target: neighbor, usualLength: quietTime, sustain: sustain}
}

// addNeighbor adds a pod that has expansion enabled and hugeDomain in its search list.
func (n *node) addNeighbor(name string) (*testbed.Pod, error) {
	n.mu.Lock()
	p, err := n.AddPod(name)
	n.mu.Unlock()
	if err != nil {
		return nil, err
	}
	manifest := bytes.Replace(p.Manifest("default", `annotations: {dnsguard.io/expand: "true"}`),
		[]byte("spec: {"), []byte("spec: {dnsConfig: {searches: ["+hugeDomain+"]}, "), 1)
	return p, n.update(func(o *objects) { o.manifests = append(o.manifests, manifest...) })
}

// send sends a load to kube-dns until the deadline of ctx.
func (n *node) send(ctx context.Context, from *testbed.Pod, l testbed.Load) error {
	deadline, _ := ctx.Deadline()
	l.Server = n.DNS.Addr(true)
	l.Queries = max(1, int(time.Until(deadline).Seconds()*float64(l.Rate)))
	_, err := l.Run(ctx, from.Namespace)
	return err
}

// floodDeadName queries a name that gets no response, so that queries pile up.
// Those of a second neighbor also queue behind its bandwidth limit.
func floodDeadName(ctx context.Context, n *node, p *testbed.Pod) error {
	// The queries are dropped before CoreDNS, which would otherwise fail the control's clients.
	// The first label of the question follows 8 bytes of UDP header and 12 of DNS header.
	err := n.nftIn(n.Gateway, fmt.Sprintf(`table inet dead { chain forward {
		type filter hook forward priority 0; udp dport 53 @th,160,40 %#x drop
	}; }`, "\x04dead"))
	if err != nil {
		return err
	}
	limited, err := n.addNeighbor("limited")
	if err != nil {
		return err
	}
	if err := limited.LimitBandwidth(n.t.Context()); err != nil {
		return err
	}
	load := testbed.Load{Names: []string{"dead.hostile.test."}, Rate: 4000, Sockets: 200}
	var g errgroup.Group
	g.Go(func() error { return n.send(ctx, p, load) })
	g.Go(func() error { return n.send(ctx, limited, load) })
	return g.Wait()
}

// floodExpand queries a short name that dnsguard expands to a huge answer.
func floodExpand(ctx context.Context, n *node, p *testbed.Pod) error {
	return n.send(ctx, p, testbed.Load{Names: []string{"huge."}, Rate: 500, Sockets: 4})
}

// floodCompressed queries new names whose answers are expensive to unpack.
func floodCompressed(ctx context.Context, n *node, p *testbed.Pod) error {
	return n.send(ctx, p, testbed.Load{Names: []string{hugeDomain}, Unique: true, TCP: true, Rate: 20, Sockets: 10})
}

// floodUnread requests huge answers on many connections, half-closes them and never reads.
func floodUnread(ctx context.Context, n *node, p *testbed.Pod) error {
	query, err := new(dns.Msg).SetQuestion("text.hostile.test.", dns.TypeTXT).Pack()
	if err != nil {
		return err
	}
	for sleep(ctx, 10*time.Millisecond) {
		conn, err := p.Dial(ctx, "tcp", n.DNS.Addr(true).String())
		if err != nil {
			continue // the neighbor may be refused
		}
		defer conn.Close()
		conn.Write(slices.Repeat(testbed.Frame(query), 4))
		conn.(*net.TCPConn).CloseWrite()
	}
	return nil
}

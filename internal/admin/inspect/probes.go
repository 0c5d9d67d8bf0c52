//go:build linux

package inspect

import (
	"cmp"
	"context"
	"errors"
	"math"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/ctguard"
	"github.com/dnsguard/dnsguard/internal/admin/status"
	"github.com/dnsguard/dnsguard/internal/admin/traffic"
	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/internal/finding"
	"github.com/dnsguard/dnsguard/internal/util/probe"
	"github.com/dnsguard/dnsguard/iptables"
)

const (
	// The DNS Service and each probed pod get probeCount probes, probeInterval apart.
	probeCount    = 5
	probeInterval = 20 * time.Millisecond
	probeTimeout  = 700 * time.Millisecond
	// maxProbedPods keeps the cost of status --all from growing with nodes times DNS pods. Of these,
	// controlPods are the least suspect, which tell a few bad pods from a bad node.
	maxProbedPods = 8
	controlPods   = 2
	// answeredCredit ranks a pod that has never answered above a healthy one with a few lookups in
	// flight. A pod that hangs later exceeds it, since its unreplied entries remain for 30 s.
	answeredCredit = 5
)

// addDNSPods probes the DNS Service and a sample of its serving endpoints, in the cluster's primary
// IP family. It returns the source addresses of the probes to the Service.
func (s *State) addDNSPods(ctx context.Context, out *status.Status, dump flowDump) (sources []netip.AddrPort) {
	service := s.Cluster.DNS
	if service == nil || len(s.Service) == 0 || len(service.Endpoints) == 0 && !service.EndpointsCurrent {
		return nil
	}
	clusterIP := s.Service[0]
	out.Service = &status.DNSPod{Name: s.Config.Kubernetes.DNSService.String(), Address: netip.AddrPortFrom(clusterIP, dnsPort).String()}
	for _, e := range service.Endpoints {
		if e.Serving && e.Addr.Addr().Is4() == clusterIP.Is4() {
			out.DNSPods = append(out.DNSPods, status.DNSPod{Name: cmp.Or(e.Pod, e.Addr.String()), Address: e.Addr.String()})
		}
	}
	var mu sync.Mutex // protects sources
	sendToService := s.prober(out.Conditions, func(source netip.AddrPort) {
		mu.Lock()
		defer mu.Unlock()
		sources = append(sources, source)
	})
	send := s.prober(out.Conditions, func(netip.AddrPort) {})
	var probing sync.WaitGroup
	probing.Go(func() { probePod(ctx, sendToService, out.Service) })
	if all := len(out.DNSPods); all > maxProbedPods {
		probing.Wait() // so that the dump shows where the Service's probes went
		out.DNSPods = samplePods(out.DNSPods, s.suspicion(dump))
		out.Unprobed = all - maxProbedPods
		out.AddFact("probes", "a sample of %d of the %d DNS pods, suspects first", maxProbedPods, all)
	}
	for i := range out.DNSPods {
		probing.Go(func() { probePod(ctx, send, &out.DNSPods[i]) })
	}
	probing.Wait()
	return sources
}

// suspicion scores the endpoints by address. Without the guard, all are equal.
func (s *State) suspicion(dump flowDump) map[string]int {
	if s.Guard == nil {
		return nil
	}
	stats := s.Guard.Stats()
	flows, _ := dump() // addGuard reports the error
	return scoreEndpoints(&stats, flows)
}

// scoreEndpoints counts unreplied conntrack entries, less answeredCredit if the endpoint has ever
// answered the guard. Those that the guard found unresponsive are highest, but it keeps probing only
// terminating and unknown endpoints.
func scoreEndpoints(stats *ctguard.Stats, flows []ctguard.Decision) map[string]int {
	scores := map[string]int{}
	for _, addr := range stats.Answered {
		scores[addr.String()] = -answeredCredit
	}
	for _, f := range flows {
		if !f.Flow.SeenReply {
			scores[f.Flow.Reply.Src.String()]++
		}
	}
	for _, addr := range stats.Unresponsive {
		scores[addr.String()] = math.MaxInt
	}
	return scores
}

// samplePods reduces more than maxProbedPods to that number, the most suspect first. Ties are broken
// at random, so that the nodes together cover all pods.
func samplePods(pods []status.DNSPod, suspicion map[string]int) []status.DNSPod {
	rand.Shuffle(len(pods), func(i, j int) { pods[i], pods[j] = pods[j], pods[i] })
	slices.SortStableFunc(pods, func(a, b status.DNSPod) int { return cmp.Compare(suspicion[b.Address], suspicion[a.Address]) })
	return slices.Concat(pods[:maxProbedPods-controlPods], pods[len(pods)-controlPods:])
}

// prober sends one probe over UDP, and returns the rcode of the response.
type prober func(ctx context.Context, server netip.AddrPort) (rcode uint16, err error)

// prober returns a probe that CoreDNS answers by itself. That is the query for the cluster domain's
// SOA record, unless CoreDNS has another domain: it would forward the query, and the rcode and the
// latency would be those of its forwarders. onDial gets the source address of each SOA query.
func (s *State) prober(conditions []finding.Finding, onDial func(source netip.AddrPort)) prober {
	dialer := new(net.Dialer)
	if s.Interceptor != nil {
		dialer.Control = iptables.Exempt // or our own cache would answer
	}
	if slices.ContainsFunc(conditions, func(f finding.Finding) bool { return f.Is(finding.ClusterDomain) }) {
		return func(ctx context.Context, server netip.AddrPort) (uint16, error) {
			return dns.RcodeSuccess, probe.Ping(ctx, dialer, "udp", server)
		}
	}
	soa := probe.Prober{Dial: func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := dialer.DialContext(ctx, network, address)
		if err == nil {
			onDial(netip.MustParseAddrPort(conn.LocalAddr().String()))
		}
		return conn, err
	}}
	soa.Zone, _ = dnswire.ParseName(s.Config.ClusterDomain) // validated with the configuration
	return func(ctx context.Context, server netip.AddrPort) (uint16, error) { return soa.Probe(ctx, "udp", server) }
}

func probePod(ctx context.Context, send prober, p *status.DNSPod) {
	type result struct {
		rcode uint16
		err   error
		took  time.Duration
	}
	results := make(chan result, probeCount)
	for i := range probeCount {
		time.AfterFunc(time.Duration(i)*probeInterval, func() {
			ctx, cancel := context.WithTimeout(ctx, probeTimeout)
			defer cancel()
			start := time.Now()
			rcode, err := send(ctx, netip.MustParseAddrPort(p.Address))
			results <- result{rcode, err, time.Since(start)}
		})
	}
	var latencies []time.Duration
	for range probeCount {
		r := <-results
		if !errors.Is(r.err, probe.ErrNotSent) { // a local failure says nothing about the pod
			p.Probes++
		}
		if r.err != nil {
			continue
		}
		latencies = append(latencies, r.took)
		if r.rcode != dns.RcodeSuccess {
			p.Errors++
			p.Rcode = traffic.RcodeName(int(r.rcode))
		}
	}
	if p.Answers = len(latencies); p.Answers > 0 {
		p.Latency = slices.Min(latencies).Seconds() // the others include this node's scheduling delays
	}
}

package admin

import (
	"cmp"
	"context"
	"errors"
	"math"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/ctguard"
	"github.com/dnsguard/dnsguard/datapath"
	"github.com/dnsguard/dnsguard/internal/admin/status"
	"github.com/dnsguard/dnsguard/internal/admin/traffic"
	"github.com/dnsguard/dnsguard/internal/config"
	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/internal/finding"
	"github.com/dnsguard/dnsguard/internal/health"
	"github.com/dnsguard/dnsguard/internal/intercept"
	"github.com/dnsguard/dnsguard/internal/util/capability"
	"github.com/dnsguard/dnsguard/internal/util/probe"
	"github.com/dnsguard/dnsguard/iptables"
	"github.com/dnsguard/dnsguard/resolver/upstream"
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
	// purgeRetention is how long the status mentions a purged flow.
	purgeRetention = 10 * time.Minute
	// normalProxyLag is how long kube-proxy may keep a removed endpoint. Its minSyncPeriod is 1 s,
	// and a sync of a large cluster takes a few more.
	normalProxyLag = 5 * time.Second
)

// status gathers and diagnoses the node's status. It probes DNS pods and dumps the conntrack
// table, so concurrent callers share one result.
func (srv *Server) status() *status.Status {
	shared, _, _ := srv.statusCalls.Do("", func() (any, error) {
		ctx, now := context.Background(), srv.state.Load()
		s := &status.Status{
			Node: now.NodeName, Version: srv.opts.Version, State: string(config.InterceptNone),
			ClusterDomain: now.Config.ClusterDomain, EBPFDataplane: now.EBPFDataplane, DryRun: now.Config.Guard.DryRun,
		}
		s.Conditions, _ = srv.opts.Conditions.Get()
		now.addDNSPods(ctx, s)
		srv.addTraffic(s, now)
		now.addUpstreams(s)
		if now.Interceptor != nil {
			now.addInterception(s)
		}
		if now.Guard != nil {
			srv.addGuard(ctx, s, now)
		}
		srv.addProcess(s, now)
		s.Time, s.Uptime = time.Now(), int(time.Since(srv.started).Seconds())
		s.Diagnose()
		return s, nil
	})
	return shared.(*status.Status)
}

// addDNSPods probes the DNS Service and a sample of its serving endpoints, in the cluster's primary
// IP family.
func (s *State) addDNSPods(ctx context.Context, out *status.Status) {
	service := s.Cluster.DNS
	if service == nil || len(s.Service) == 0 || len(service.Endpoints) == 0 && !service.EndpointsCurrent {
		return
	}
	clusterIP := s.Service[0]
	out.Service = &status.DNSPod{Name: s.Config.Kubernetes.DNSService.String(), Address: netip.AddrPortFrom(clusterIP, dnsPort).String()}
	for _, e := range service.Endpoints {
		if e.Serving && e.Addr.Addr().Is4() == clusterIP.Is4() {
			out.DNSPods = append(out.DNSPods, status.DNSPod{Name: cmp.Or(e.Pod, e.Addr.String()), Address: e.Addr.String()})
		}
	}
	if all := len(out.DNSPods); all > maxProbedPods {
		out.DNSPods, out.Unprobed = samplePods(out.DNSPods, s.suspicion(ctx)), all-maxProbedPods
		out.AddFact("probes", "a sample of %d of the %d DNS pods, suspects first", maxProbedPods, all)
	}
	send := s.prober(out.Conditions)
	var probing sync.WaitGroup
	probing.Go(func() { probePod(ctx, send, out.Service) })
	for i := range out.DNSPods {
		probing.Go(func() { probePod(ctx, send, &out.DNSPods[i]) })
	}
	probing.Wait()
}

// suspicion scores the endpoints by address. Without the guard, all are equal.
func (s *State) suspicion(ctx context.Context) map[string]int {
	if s.Guard == nil {
		return nil
	}
	stats := s.Guard.Stats()
	flows, _ := s.Guard.Flows(ctx) // addGuard reports the error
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
// latency would be those of its forwarders.
func (s *State) prober(conditions []finding.Finding) prober {
	dialer := new(net.Dialer)
	if s.Interceptor != nil {
		dialer.Control = iptables.Exempt // or our own cache would answer
	}
	if slices.ContainsFunc(conditions, func(f finding.Finding) bool { return f.Is(finding.ClusterDomain, finding.CorefileDomain) }) {
		return func(ctx context.Context, server netip.AddrPort) (uint16, error) {
			return dns.RcodeSuccess, probe.Ping(ctx, dialer, "udp", server)
		}
	}
	soa := probe.Prober{Dial: dialer.DialContext}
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

func (srv *Server) addTraffic(s *status.Status, now *State) {
	s.Workloads, s.Hour = srv.workloads(), *srv.hour.Load()
	s.Forwarded = srv.retries.recent(forwardedBy(now.Forwarder))
	total := srv.traffic.Totals().Node
	s.Saved.Hits, s.Saved.Stale = total.Hits(), total.Sources[traffic.Stale]
	for _, e := range slices.Backward(srv.queries.failures()) {
		s.Failures = append(s.Failures, now.lookup(e))
	}
	c := now.Cache.Stats()
	s.AddFact("cache", "%d entries, %.1f of %.0f MiB", c.Entries(), float64(c.Bytes)/(1<<20), float64(c.Size)/(1<<20))
	if now.Watcher != nil && now.AllExcepted != "" {
		s.AddFact("cluster names", "no NXDOMAIN cuts, and only cached Services resolve in an outage: %s", now.AllExcepted)
	}
}

func (s *State) addUpstreams(out *status.Status) {
	stats, queries := s.Forwarder.Stats(), map[upstream.Path]uint64{}
	out.Saved.Retries = stats.Rescued
	for i := range stats.Paths {
		queries[stats.Paths[i].Path] = stats.Paths[i].Queries
	}
	paths := s.Health.Status().Paths
	out.AllDown = !slices.ContainsFunc(paths, func(p health.PathStatus) bool { return p.State == health.Healthy }) &&
		slices.ContainsFunc(paths, func(p health.PathStatus) bool { return p.State.Down() })
	for _, p := range paths {
		state := "no response yet"
		switch {
		case p.State == health.Healthy:
			state = "responding"
		case p.State.Down():
			state = "not responding"
		}
		out.AddFact("upstream", "%v: %d queries, %s", p.Path, queries[p.Path], state)
	}
}

func (s *State) addInterception(out *status.Status) {
	i := s.Interceptor.Status()
	out.State = i.State.String()
	attached := 0
	if d := s.datapath(); d != nil {
		attached = len(slices.DeleteFunc(slices.Clone(d.Links()), func(l datapath.Link) bool { return l.State != datapath.LinkAttached }))
	}
	out.AddFact("interception", "%v: %v, attached to %d pod interfaces", i.State, i.Servers, attached)
	fromPods := slices.ContainsFunc(out.Workloads, func(w status.Workload) bool { return w.ID() != traffic.Host })
	if (i.State.Active() || i.State == intercept.Observing) && !fromPods {
		out.SilentPods = max(attached, s.countPods())
	}
}

// addGuard adds what the guard and the conntrack table show about DNS pods and their clients.
func (srv *Server) addGuard(ctx context.Context, s *status.Status, now *State) {
	stats := now.Guard.Stats()
	for _, n := range stats.Deleted {
		s.Saved.Purged += n
	}
	pods := map[string]*status.DNSPod{}
	for i := range s.DNSPods {
		p := &s.DNSPods[i]
		p.Answered = slices.Contains(stats.Answered, netip.MustParseAddrPort(p.Address))
		pods[p.Name] = p
	}
	serving := map[string]bool{} // also the pods that were not probed
	if s.Service != nil {
		for _, e := range now.Cluster.DNS.Endpoints {
			if e.Serving {
				serving[cmp.Or(e.Pod, e.Addr.String())] = true
			}
		}
	}
	flows, err := now.Guard.Flows(ctx)
	if err != nil {
		s.Conditions = append(s.Conditions, finding.ConntrackUnreadable.Newf("the conntrack table cannot be read: %v", err))
	}
	for _, f := range flows {
		client, endpoint := f.Flow.Orig.Src.Addr(), srv.endpointName(f.Flow.Reply.Src)
		fromPod := !slices.Contains(now.NodeAddrs, client) // the node's flows are mostly our own single queries
		if serving[endpoint] {
			s.Service.Flows++
		}
		if p := pods[endpoint]; p != nil {
			p.Flows++
			if fromPod && !f.Flow.SeenReply {
				p.Waiting++
			}
		}
		// In a dry run, the entries of finished lookups remain too. Only a reused one becomes assured.
		if fromPod && f.Reason.Gone() && (f.Flow.Assured || !f.Flow.SeenReply) {
			s.Pinned = append(s.Pinned, status.Pinned{Client: now.clientName(client), Endpoint: endpoint})
		}
	}
	for _, f := range srv.Purges.recent() {
		if !slices.Contains(now.NodeAddrs, f.client) && time.Since(f.at) < purgeRetention {
			s.Pinned = append(s.Pinned, status.Pinned{Client: now.clientName(f.client), Endpoint: srv.endpointName(f.endpoint), Purged: f.at})
		}
	}
	s.Misrouted = srv.misrouted(flows)
	state, message := now.guardState(stats.State)
	s.AddFact("guard", "%s: %s", state, message)
	if len(stats.Unresponsive) > 0 {
		s.AddFact("guard", "unresponsive endpoints: %v", stats.Unresponsive)
	}
}

// misrouted returns the removed endpoints to which the node's Service rules still send new flows.
func (srv *Server) misrouted(flows []ctguard.Decision) (endpoints []string) {
	for _, f := range srv.Purges.recreated() {
		// An endpoint that is not in the cache was removed before dnsguard started.
		if e, _ := srv.dnsPods.Get(f.endpoint); time.Since(f.at) < traffic.Window && f.at.Sub(e.servedAt) > normalProxyLag {
			endpoints = append(endpoints, srv.endpointName(f.endpoint))
		}
	}
	// The guard defers flows to an endpoint that it has forgotten until it has probed it. On a quiet
	// node, the status's own probes may be the first of them.
	replied := map[netip.AddrPort]bool{}
	for _, f := range flows {
		if endpoint := f.Flow.Reply.Src; f.Reason == ctguard.EndpointUnknown {
			replied[endpoint] = replied[endpoint] || f.Flow.SeenReply
		}
	}
	for endpoint, replied := range replied {
		if !replied {
			endpoints = append(endpoints, srv.endpointName(endpoint))
		}
	}
	return slices.Compact(slices.Sorted(slices.Values(endpoints)))
}

func (srv *Server) addProcess(s *status.Status, now *State) {
	if now.Conntrack != nil {
		if u, err := now.Conntrack.Usage(); err == nil && u.Limit > 0 {
			s.ConntrackFull = u.Entries >= u.Limit-u.Limit/100 // entries expire all the time
			s.AddFact("conntrack", "%d of %d entries", u.Entries, u.Limit)
		}
	}
	for _, addr := range now.Listening {
		s.AddFact("listen", "%v", addr)
	}
	s.AddFact("privileges", "user %d, capabilities %v", os.Geteuid(), capability.Permitted())
	if !now.Config.Kubernetes.WatchPods {
		s.AddFact("pods", "not watched, so annotations on pods and namespaces are ignored")
	}
	s.AddFact("configuration", "%s", now.Config.Hash())
	s.AddFact("version", "%s, up for %v", srv.opts.Version, time.Since(srv.started).Round(time.Second))
}

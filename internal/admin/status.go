package admin

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/ctguard"
	"github.com/dnsguard/dnsguard/internal/intercept"
	"github.com/dnsguard/dnsguard/internal/status"
	"github.com/dnsguard/dnsguard/resolver"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

const (
	// statusWindow is how long a status counts look-ups and waits for probes.
	statusWindow = 700 * time.Millisecond
	// probesEach go to each DNS pod, probePause apart.
	probesEach = 5
	probePause = 20 * time.Millisecond
	// busiest is how many clients and names a status lists.
	busiest = 10
	// freedFor is how long a status names a client whose flow the guard has deleted.
	freedFor = 10 * time.Minute
	// manyQueries without an answer: a pod that has just started has fewer.
	manyQueries = 3
	// waitingFor is how long a status names a client that gets no answers.
	waitingFor = 5 * time.Minute
)

// status gathers the facts, and judges them. It probes all DNS pods, so callers that wait for a
// status under way share its result.
func (srv *Server) status() *status.Status {
	asked := time.Now()
	srv.statusMu.Lock()
	defer srv.statusMu.Unlock()
	if srv.lastStatus != nil && srv.lastStatus.Time.After(asked) {
		return srv.lastStatus
	}
	ctx := context.Background() // other callers may wait for the result
	now := srv.state.Load()
	s := &status.Status{
		Node: now.NodeName, DryRun: now.Config.Guard.DryRun, Hour: srv.hour,
	}
	var looking sync.WaitGroup
	looking.Go(func() { srv.countLookups(s, now) })
	srv.probeDNS(ctx, s, now)
	looking.Wait()
	srv.addFlows(ctx, s, now)
	srv.addFacts(s, now)
	failed, _ := srv.lookups.last()
	for _, l := range failed {
		s.Failures = append(s.Failures, now.present(l))
	}
	s.Time = time.Now()
	s.Findings = status.Judge(s)
	s.Judgement, s.Severity = s.Findings[0].Text, s.Findings[0].Severity
	srv.lastStatus = s
	return s
}

// countLookups counts who asks, and what, for a while.
func (srv *Server) countLookups(s *status.Status, now *State) {
	w, end := srv.lookups.watch()
	defer end()
	clients, names := map[string]int{}, map[string]int{}
	for over := time.After(statusWindow); ; {
		select {
		case l := <-w.lookups:
			line := now.present(l)
			clients[line.Asker()]++
			names[line.Name+" "+line.Type]++
		case <-over:
			s.Clients, s.Names = most(clients), most(names)
			return
		}
	}
}

// most returns the highest counts, descending.
func most(counts map[string]int) []status.Count {
	all := make([]status.Count, 0, len(counts))
	for name, n := range counts {
		all = append(all, status.Count{Name: name, Count: n})
	}
	slices.SortFunc(all, func(a, b status.Count) int { return cmp.Or(b.Count-a.Count, cmp.Compare(a.Name, b.Name)) })
	return all[:min(len(all), busiest)]
}

// probeDNS probes the DNS Service and its pods, where the guard watches them.
func (srv *Server) probeDNS(ctx context.Context, s *status.Status, now *State) {
	if now.Cluster.Guard == nil || len(now.Service) == 0 {
		return
	}
	name := now.Config.Kubernetes.DNSService.String()
	i := slices.IndexFunc(now.Cluster.Guard.Services, func(s ctguard.Service) bool { return s.Name == name })
	if i < 0 {
		return
	}
	s.Service = &status.DNSPod{Name: name, Address: netip.AddrPortFrom(now.Service[0], dnsPort).String()}
	for _, p := range now.Cluster.Guard.Services[i].Ports {
		for _, e := range p.Endpoints {
			known := slices.ContainsFunc(s.DNSPods, func(d status.DNSPod) bool { return d.Name == e.Pod && e.Pod != "" })
			if e.Serving && !known { // of two families one tells enough
				s.DNSPods = append(s.DNSPods, status.DNSPod{Name: cmp.Or(e.Pod, e.Addr.String()), Address: e.Addr.String()})
			}
		}
	}
	ctx, cancel := context.WithTimeout(ctx, statusWindow)
	defer cancel()
	var probing sync.WaitGroup
	probing.Go(func() { probePod(ctx, s.Service, now.Config.ClusterDomain) })
	for i := range s.DNSPods {
		probing.Go(func() { probePod(ctx, &s.DNSPods[i], now.Config.ClusterDomain) })
	}
	probing.Wait()
}

// probePod asks for the SOA of the cluster's domain, which a DNS pod answers without asking others.
func probePod(ctx context.Context, p *status.DNSPod, domain string) {
	type result struct {
		sent  bool
		reply *dns.Msg
		took  time.Duration
	}
	results := make(chan result, probesEach)
	for i := range probesEach {
		time.AfterFunc(time.Duration(i)*probePause, func() {
			c := &dns.Client{Timeout: statusWindow}
			conn, err := c.DialContext(ctx, p.Address)
			if err != nil {
				results <- result{} // trouble of this node
				return
			}
			defer func() { _ = conn.Close() }()
			m := new(dns.Msg).SetQuestion(dns.Fqdn(domain), dns.TypeSOA)
			m.CheckingDisabled = true // the kernel answers no such query, so the Service must
			reply, took, _ := c.ExchangeWithConnContext(ctx, m, conn)
			results <- result{true, reply, took}
		})
	}
	var latencies []time.Duration
	for range probesEach {
		r := <-results
		if r.sent {
			p.Probes++
		}
		if r.reply == nil {
			continue
		}
		latencies = append(latencies, r.took)
		if r.reply.Rcode != dns.RcodeSuccess {
			p.Errors++
			p.Rcode = dns.RcodeToString[r.reply.Rcode]
		}
	}
	if p.Answers = len(latencies); p.Answers > 0 {
		slices.Sort(latencies)
		p.Latency = latencies[len(latencies)/2].Seconds()
	}
}

// addFlows adds what guard and tap know of DNS pods and of their clients.
func (srv *Server) addFlows(ctx context.Context, s *status.Status, now *State) {
	name := now.clientName
	if now.Interceptor != nil {
		for _, c := range now.Interceptor.Status().Clients {
			if c.Verdict == intercept.Denied {
				s.Unanswered = append(s.Unanswered, name(c.Client))
			}
		}
	}
	if now.Guard == nil {
		return
	}
	pods := map[string]*status.DNSPod{}
	for i := range s.DNSPods {
		p := &s.DNSPods[i]
		pods[p.Name] = p
	}
	for _, at := range now.Guard.Stats().Answered {
		if p := pods[srv.EndpointName(at)]; p != nil {
			p.Answered = true
		}
	}
	for name, rcode := range now.Unhealthy {
		if p := pods[name]; p != nil {
			p.Sick = rcode
		}
	}
	own := now.NodeAddrs // each question of ours has a flow of its own
	flows, _ := now.Guard.Flows(ctx)
	for _, f := range flows {
		client, endpoint := f.Flow.Orig.Src.Addr(), f.Flow.Reply.Src
		if p := pods[srv.EndpointName(endpoint)]; p != nil {
			p.Flows++
			s.Service.Flows++
			if !f.Flow.SeenReply && !slices.Contains(own, client) {
				p.Waiting++
			}
		}
		if f.Reason.Gone() && !slices.Contains(own, client) {
			s.Pinned = append(s.Pinned, status.Pinned{Client: name(client), Endpoint: srv.EndpointName(endpoint)})
		}
	}
	for _, f := range srv.Purges.recent() {
		if !slices.Contains(own, f.client) && time.Since(f.at) < freedFor {
			s.Pinned = append(s.Pinned, status.Pinned{Client: name(f.client), Endpoint: srv.EndpointName(f.endpoint), Freed: f.at})
		}
	}
}

// addFacts adds what there is to tell of each part.
func (srv *Server) addFacts(s *status.Status, now *State) {
	add := func(name, format string, args ...any) {
		s.Facts = append(s.Facts, status.Fact{Name: name, Text: fmt.Sprintf(format, args...)})
	}
	rs, cs := now.Resolver.Stats(), now.Cache.Stats()
	queries := rs.Queries[resolver.UDP] + rs.Queries[resolver.TCP]
	add("queries", "%d, %d%% of them answered from the cache", queries, 100*(queries-min(queries, rs.Misses))/max(1, queries))
	add("cache", "%d answers, %.1f of %.0f MiB", cs.Entries(), float64(cs.Bytes)/(1<<20), float64(cs.Size)/(1<<20))
	for _, p := range now.Forwarder.Stats().Paths {
		s.AnyUp = s.AnyUp || p.Up && p.RTT > 0
		if p.Transport == upstream.UDP && !p.Up {
			s.Down = append(s.Down, p.Server.String())
		}
		if p.Queries > 0 {
			how := fmt.Sprintf("round trip %.2f ms", 1000*p.RTT.Seconds())
			switch {
			case !p.Up:
				how = "does not answer"
			case p.RTT == 0:
				how = "no answer yet"
			}
			add("upstream", "%v over %v: %d questions, %s", p.Server, p.Transport, p.Queries, how)
		}
	}
	if now.Interceptor != nil {
		i := now.Interceptor.Status()
		add("intercept", "%v: %v", i.Servers, i.State)
	}
	if now.Guard != nil {
		g := now.Guard.Stats()
		add("guard", "%s: %s", g.State, g.State.Message())
		if len(g.Unresponsive) > 0 {
			add("believed dead", "%v", g.Unresponsive)
		}
	}
	for _, addr := range now.Listening {
		add("listen", "%v", addr)
	}
	add("configuration", "%s", now.Config.Hash())
	add("version", "%s, up for %v", srv.opts.Version, time.Since(srv.started).Round(time.Second))
	var warnings []string
	s.Reasons, warnings = srv.opts.Conditions.Get()
	for _, text := range warnings {
		add("warning", "%s", text)
	}
}

const (
	minutes = 60
	// countEvery is a minute, less what the ticks of the loop may differ by.
	countEvery = time.Minute - sampleInterval/2
)

// countMinute adds a minute to the last hour, if one is over.
func (srv *Server) countMinute() {
	srv.statusMu.Lock()
	defer srv.statusMu.Unlock()
	if time.Since(srv.countedAt) < countEvery {
		return
	}
	st, before := srv.state.Load().Resolver.Stats(), srv.counted
	now := status.Minute{Queries: st.Queries[resolver.UDP] + st.Queries[resolver.TCP], Misses: st.Misses, Wait: st.Duration.Sum.Seconds()}
	_, now.Failures = srv.lookups.last()
	srv.counted, srv.countedAt = now, time.Now()
	misses := now.Misses - before.Misses
	srv.hour = append(slices.Clone(srv.hour[max(0, len(srv.hour)+1-minutes):]), status.Minute{
		Queries: now.Queries - before.Queries, Misses: misses, Failures: now.Failures - before.Failures,
		Wait: (now.Wait - before.Wait) / float64(max(1, misses)),
	})
}

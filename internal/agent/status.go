package agent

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
	"github.com/dnsguard/dnsguard/datapath"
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
func (a *agent) status() *status.Status {
	asked := time.Now()
	a.statusMu.Lock()
	defer a.statusMu.Unlock()
	if a.lastStatus != nil && a.lastStatus.Time.After(asked) {
		return a.lastStatus
	}
	ctx := context.Background() // other callers may wait for the result
	now := a.published.Load()
	s := &status.Status{
		Node: a.nodeName, DryRun: now.config.Guard.DryRun, Hour: now.hour,
	}
	var looking sync.WaitGroup
	looking.Go(func() { a.countLookups(s, now) })
	a.probeDNS(ctx, s, now)
	looking.Wait()
	a.addFlows(ctx, s, now)
	a.checkTap()
	a.addFacts(s, now)
	failed, _ := a.lookups.last()
	for _, l := range failed {
		s.Failures = append(s.Failures, now.present(l))
	}
	s.Time = time.Now()
	s.Findings = status.Judge(s)
	s.Judgement, s.Severity = s.Findings[0].Text, s.Findings[0].Severity
	a.lastStatus = s
	return s
}

// countLookups counts who asks, and what, for a while.
func (a *agent) countLookups(s *status.Status, now *state) {
	w, end := a.lookups.watch()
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
func (a *agent) probeDNS(ctx context.Context, s *status.Status, now *state) {
	if now.cluster.Guard == nil || len(now.service) == 0 {
		return
	}
	name := now.config.Kubernetes.DNSService.String()
	i := slices.IndexFunc(now.cluster.Guard.Services, func(s ctguard.Service) bool { return s.Name == name })
	if i < 0 {
		return
	}
	s.Service = &status.DNSPod{Name: name, Address: netip.AddrPortFrom(now.service[0], dnsPort).String()}
	for _, p := range now.cluster.Guard.Services[i].Ports {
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
	probing.Go(func() { probePod(ctx, s.Service, now.config.ClusterDomain) })
	for i := range s.DNSPods {
		probing.Go(func() { probePod(ctx, &s.DNSPods[i], now.config.ClusterDomain) })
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
func (a *agent) addFlows(ctx context.Context, s *status.Status, now *state) {
	name := func(client netip.Addr) string { return cmp.Or(now.cluster.Clients[client].Pod(), client.String()) }
	if now.tap != nil {
		clients, _ := now.tap.Clients() // without them the rest is told, as below
		for _, c := range clients {
			if !c.Proven && c.Queries >= manyQueries && c.Age < waitingFor {
				s.Unanswered = append(s.Unanswered, name(c.Address))
			}
		}
	}
	if a.guard == nil {
		return
	}
	pods := map[string]*status.DNSPod{}
	for i := range s.DNSPods {
		p := &s.DNSPods[i]
		pods[p.Name] = p
	}
	for _, at := range a.guard.Stats().Answered {
		if p := pods[a.podAt(at)]; p != nil {
			p.Answered = true
		}
	}
	for name, rcode := range now.sick {
		if p := pods[name]; p != nil {
			p.Sick = rcode
		}
	}
	own := interfaceAddrs() // each question of ours has a flow of its own
	flows, _ := a.guard.Flows(ctx)
	for _, f := range flows {
		client, endpoint := f.Flow.Orig.Src.Addr(), f.Flow.Reply.Src
		if p := pods[a.podAt(endpoint)]; p != nil {
			p.Flows++
			s.Service.Flows++
			if !f.Flow.SeenReply && !slices.Contains(own, client) {
				p.Waiting++
			}
		}
		if f.Reason.Gone() && !slices.Contains(own, client) {
			s.Pinned = append(s.Pinned, status.Pinned{Client: name(client), Endpoint: a.podAt(endpoint)})
		}
	}
	for _, f := range a.purges.freed() {
		if !slices.Contains(own, f.client) && time.Since(f.at) < freedFor {
			s.Pinned = append(s.Pinned, status.Pinned{Client: name(f.client), Endpoint: a.podAt(f.endpoint), Freed: f.at})
		}
	}
}

// addFacts adds what there is to tell of each part.
func (a *agent) addFacts(s *status.Status, now *state) {
	add := func(name, format string, args ...any) {
		s.Facts = append(s.Facts, status.Fact{Name: name, Text: fmt.Sprintf(format, args...)})
	}
	rs, cs := a.resolver.Stats(), a.cache.Stats()
	queries := rs.Queries[resolver.UDP] + rs.Queries[resolver.TCP]
	add("queries", "%d, %d%% of them answered from the cache", queries, 100*(queries-min(queries, rs.Misses))/max(1, queries))
	add("cache", "%d answers, %.1f of %.0f MiB", cs.Entries(), float64(cs.Bytes)/(1<<20), float64(cs.Size)/(1<<20))
	for _, p := range now.forwarder.Stats().Paths {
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
	if now.tap != nil {
		served := slices.DeleteFunc(podLinks(now.tap), func(l datapath.Link) bool { return l.Waits || l.Err != nil })
		add("tap", "answers for %v at %d links of pods", now.intercepted, len(served))
	}
	if a.guard != nil {
		g := a.guard.Stats()
		add("guard", "%s: %s", g.State, g.State.Message())
		if len(g.Unresponsive) > 0 {
			add("believed dead", "%v", g.Unresponsive)
		}
	}
	for _, addr := range now.listening {
		add("listen", "%v", addr)
	}
	add("configuration", "%s", now.config.Hash())
	add("version", "%s, up for %v", a.options.Version, time.Since(a.started).Round(time.Second))
	var warnings []string
	s.Reasons, warnings = a.conditions.get()
	for _, text := range warnings {
		add("warning", "%s", text)
	}
}

const (
	minutes = 60
	// countEvery is a minute, less what the ticks of the loop may differ by.
	countEvery = time.Minute - tickInterval/2
)

// countMinute adds a minute to the last hour, if one is over.
func (a *agent) countMinute() {
	if time.Since(a.countedAt) < countEvery {
		return
	}
	st, before := a.resolver.Stats(), a.counted
	now := status.Minute{Queries: st.Queries[resolver.UDP] + st.Queries[resolver.TCP], Misses: st.Misses, Wait: st.Duration.Sum.Seconds()}
	_, now.Failures = a.lookups.last()
	a.counted, a.countedAt = now, time.Now()
	misses := now.Misses - before.Misses
	a.hour = append(slices.Clone(a.hour[max(0, len(a.hour)+1-minutes):]), status.Minute{
		Queries: now.Queries - before.Queries, Misses: misses, Failures: now.Failures - before.Failures,
		Wait: (now.Wait - before.Wait) / float64(max(1, misses)),
	})
}

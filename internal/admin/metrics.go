package admin

import (
	"bytes"
	"net/http"
	"net/netip"
	"runtime"
	"strconv"
	"time"

	"github.com/miekg/dns"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/dnsguard/dnsguard/ctguard"
	"github.com/dnsguard/dnsguard/datapath"
	"github.com/dnsguard/dnsguard/internal/config"
	"github.com/dnsguard/dnsguard/resolver"
	"github.com/dnsguard/dnsguard/resolver/cache"
	"github.com/dnsguard/dnsguard/resolver/server"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

// metricsHandler serves /metrics. Scrapes are rendered one at a time, which bounds their
// CPU and memory, and into a buffer, so that a peer that stops reading blocks no other.
func (srv *Server) metricsHandler() http.Handler {
	registry := prometheus.NewRegistry()
	registry.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}), collector{srv})
	handler := promhttp.HandlerFor(registry, promhttp.HandlerOpts{Registry: registry})
	turn := make(chan struct{}, 1)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		select {
		case turn <- struct{}{}:
		case <-r.Context().Done():
			return
		}
		buffered := &bufferedResponse{ResponseWriter: w}
		func() {
			defer func() { <-turn }()
			handler.ServeHTTP(buffered, r)
		}()
		_, _ = buffered.body.WriteTo(w) // the client disconnected
	})
}

type bufferedResponse struct {
	http.ResponseWriter
	body bytes.Buffer
}

func (b *bufferedResponse) Write(p []byte) (int, error) { return b.body.Write(p) }

// collector turns the Stats of all parts into metrics when it is scraped: what is counted on
// the query path is counted there without a library.
type collector struct{ srv *Server }

// desc makes the description of a metric.
func desc(name, help string, labels ...string) *prometheus.Desc {
	return prometheus.NewDesc("dnsguard_"+name, help, labels, nil)
}

var (
	descBuildInfo  = desc("build_info", "The version, as labels; always 1.", "version", "goversion")
	descConfigHash = desc("config_hash_info", "The configuration in use, by its hash; always 1.", "hash")
	descReloads    = desc("config_reloads_total", "Configurations that were taken over or refused.", "result")
	descRefused    = desc("config_refused", "Whether the latest configuration was refused (1) or not (0).")
	descRestart    = desc("config_restart_required", "Whether the latest configuration waits for a restart (1) or not (0).")
	descReady      = desc("ready", "Whether the process is ready (1) or not (0).")

	descQueries   = desc("queries_total", "Queries received.", "transport")
	descResponses = desc("responses_total", "Answers given.", "rcode")
	descDropped   = desc("dropped_total", "Datagrams and frames that deserved no answer: shorter than a header, or answers themselves.")
	descDuration  = desc("query_duration_seconds", "Time from a query's reading to its answer's sending.")
	descShed      = desc("shed_total", "Queries answered SERVFAIL, and connections closed, for want of room.", "reason")
	descInFlight  = desc("in_flight", "Questions under way to upstreams.")
	descWaiters   = desc("waiters", "Queries that wait for a question under way.")
	descConns     = desc("tcp_connections", "TCP connections of clients.")
	descDrops     = desc("socket_drops_total", "Datagrams that the kernel dropped because a receive buffer was full.", "address")
	descSendErrs  = desc("send_errors_total", "Answers that the kernel refused to send.")

	descHits       = desc("cache_hits_total", "Queries answered from the cache.", "kind")
	descMisses     = desc("cache_misses_total", "Queries that the cache could not answer.")
	descPrefetches = desc("prefetches_total", "Entries renewed before they expired.")
	descEntries    = desc("cache_entries", "Answers in the cache, fresh and expired.")
	descBytes      = desc("cache_bytes", "Memory that the cache takes of its budget, in bytes.")
	descLimit      = desc("cache_limit_bytes", "The cache's budget, in bytes.")
	descEvictions  = desc("cache_evictions_total", "Answers evicted for want of room.")

	descAhead = desc("search_lookahead_total", "Questions asked upstream before the client that searches came to them.")

	descUpQueries   = desc("upstream_queries_total", "Queries sent upstream, including hedges, retries and probes.", "upstream", "transport")
	descUpFailures  = desc("upstream_failures_total", "Forwarded queries that failed, counted per transmission.", "upstream", "reason")
	descUpDuration  = desc("upstream_duration_seconds", "Round-trip time of forwarded queries, with any rcode.", "upstream")
	descUpHedges    = desc("upstream_hedges_total", "Queries repeated because an endpoint of the DNS Service did not respond.")
	descUpRetries   = desc("upstream_retries_total", "Queries repeated after an error response or the retransmission timeout.")
	descUpResends   = desc("upstream_resends_total", "Queries resent after a network error or a failed health check.")
	descUpFallbacks = desc("upstream_tcp_fallbacks_total", "Queries moved to TCP by a truncated or mismatched response.")
	descUpBudget    = desc("upstream_budget_exhausted_total", "Queries that were denied a hedge or retry by their client's budget.", "kind")
	descUpUp        = desc("upstream_up", "0 if the server failed its health check over the transport and has not responded since.", "upstream", "transport")
	descUpMismatch  = desc("upstream_mismatched_responses_total", "Responses that were malformed or had the wrong ID or question.", "upstream")
	descUpRTT       = desc("upstream_rtt_seconds", "Smoothed round-trip time; 0 before the first response.", "upstream", "transport", "class")
	descSick        = desc("upstream_endpoint_unhealthy", "1 for a DNS pod that, in the last minute, failed queries that another pod answered.", "endpoint")

	descSnapshotAge = desc("snapshot_age_seconds", "Time since the source of the cluster's objects was last heard, for the watch that has been silent longest.")
	descAwaited     = desc("service_awaited", "Whether the address of the cluster's DNS Service is needed and not known (1) or not (0).")
	descNodeInDoubt = desc("node_name_in_doubt", "Whether no pods of this node are seen, since its name is not known or another's (1), or not (0).")

	descActive = desc("intercept_active", "Whether pods' queries to the address are answered at their links (1) or take the ordinary path (0).", "address")
	descPassed = desc("intercept_passed_total", "Queries left to the ordinary path.", "reason")

	descFlows       = desc("guard_flows", "Flows to watched Services at the last sweep, by the guard's verdict.", "verdict")
	descDeleted     = desc("guard_deleted_total", "Flows deleted.", "reason")
	descEarly       = desc("guard_deleted_early_total", "Flows deleted at the news, before the table was read, since the guard knew them.")
	descKnown       = desc("guard_known_flows", "Flows that are remembered, to be deleted at the news.")
	descRecreated   = desc("guard_recreated_total", "Flows that were made stale again after the news: kube-proxy's lag.")
	descSweep       = desc("guard_sweep_duration_seconds", "Duration of a sweep.")
	descNewsToPurge = desc("guard_news_to_purge_seconds", "Time from news of an endpoint to the deletion of its flows.")
	descGuardErrors = desc("guard_errors_total", "Operations of the guard that failed.", "op")
	descGuardState  = desc("guard_state_info", "What the guard is doing; always 1.", "state")

	descCtEntries   = desc("conntrack_entries", "Entries in the connection tracking table.")
	descCtLimit     = desc("conntrack_limit", "The table's limit.")
	descCtInsert    = desc("conntrack_insert_failed_total", "Packets dropped because an entry for the same tuple was there already.")
	descCtEarlyDrop = desc("conntrack_early_drop_total", "Entries evicted because the table was full.")
)

// Describe sends nothing: the set of metrics depends on what there is (an unchecked
// collector).
func (c collector) Describe(chan<- *prometheus.Desc) {}

// Collect sends all metrics.
func (c collector) Collect(ch chan<- prometheus.Metric) {
	srv, now := c.srv, c.srv.state.Load()
	if now.Interceptor != nil {
		s := now.Interceptor.Status()
		for _, addr := range s.Servers {
			gauge(ch, descActive, boolean(s.State.Active() && s.DatapathErr == nil), netip.AddrPortFrom(addr, dnsPort).String())
		}
		if d := now.Interceptor.Datapath(); d != nil {
			for r, n := range d.Stats().BypassedBy {
				counter(ch, descPassed, n, datapath.Reason(r).String()) //nolint:gosec // an index
			}
		}
	}
	reasons, _ := srv.opts.Conditions.Get()
	gauge(ch, descBuildInfo, 1, srv.opts.Version, runtime.Version())
	gauge(ch, descConfigHash, 1, now.Config.Hash())
	counter(ch, descReloads, now.Reloads.Succeeded, "success")
	counter(ch, descReloads, now.Reloads.Failed, "failure")
	gauge(ch, descRefused, boolean(now.Reloads.Err != nil))
	gauge(ch, descRestart, boolean(len(now.Reloads.RestartKeys) > 0))
	gauge(ch, descReady, boolean(len(reasons) == 0))
	sockets := now.Server.Stats()
	if now.Interceptor != nil {
		sockets = now.Interceptor.ListenerStats()
	}
	collectResolver(ch, now.Resolver.Stats(), sockets)
	collectCache(ch, now.Cache.Stats())
	collectUpstream(ch, now.Forwarder.Stats())
	for name := range now.Unhealthy {
		gauge(ch, descSick, 1, name)
	}
	if now.Watcher != nil {
		gauge(ch, descSnapshotAge, now.Watcher.Stats().Age.Seconds())
		gauge(ch, descAwaited, boolean(now.NoUpstream != nil || len(now.Service) == 0 && now.Config.Intercept.Mode == config.InterceptClusterIP))
		gauge(ch, descNodeInDoubt, boolean(now.NodeNameMismatch))
	}
	if now.Guard != nil {
		collectGuard(ch, now.Guard.Stats())
		if u, err := now.Conntrack.Usage(); err == nil {
			gauge(ch, descCtEntries, float64(u.Entries))
			gauge(ch, descCtLimit, float64(u.Limit))
			counter(ch, descCtInsert, u.InsertFailed)
			counter(ch, descCtEarlyDrop, u.EarlyDrop)
		}
	}
}

func collectResolver(ch chan<- prometheus.Metric, s resolver.Stats, sockets server.Stats) {
	for t, n := range s.Queries {
		counter(ch, descQueries, n, resolver.Transport(t).String()) //nolint:gosec // an index
	}
	for rcode := range resolver.NumRcodes {
		var n uint64
		for _, bySource := range s.Responses {
			n += bySource[rcode]
		}
		name, ok := dns.RcodeToString[rcode]
		switch {
		case rcode == dns.RcodeBadVers:
			name = "BADVERS" // miekg/dns has BADSIG under the same number
		case !ok:
			name = strconv.Itoa(rcode)
		}
		if n > 0 || rcode <= dns.RcodeRefused {
			counter(ch, descResponses, n, name)
		}
	}
	counter(ch, descDropped, s.Dropped)
	ch <- prometheus.MustNewConstHistogram(descDuration, s.Duration.Count(), s.Duration.Sum.Seconds(), s.Duration.Cumulative())
	counter(ch, descShed, sockets.RejectedTotal, "tcp_connections")
	counter(ch, descShed, sockets.RejectedClient, "tcp_client")
	for reason, n := range s.Shed {
		counter(ch, descShed, n, resolver.Shed(reason).String()) //nolint:gosec // an index
	}
	gauge(ch, descInFlight, float64(s.InFlight))
	gauge(ch, descWaiters, float64(s.Waiters))
	gauge(ch, descConns, float64(sockets.Conns))
	for _, drops := range sockets.Drops {
		counter(ch, descDrops, drops.Drops, drops.Address)
	}
	counter(ch, descSendErrs, sockets.SendErrors)
	for kind, n := range s.Hits {
		counter(ch, descHits, n, resolver.Hit(kind).String()) //nolint:gosec // an index
	}
	counter(ch, descMisses, s.Misses)
	counter(ch, descPrefetches, s.Prefetches)
	counter(ch, descAhead, s.Ahead)
}

func collectCache(ch chan<- prometheus.Metric, s cache.Stats) {
	gauge(ch, descEntries, float64(s.Entries()))
	gauge(ch, descBytes, float64(s.Bytes))
	gauge(ch, descLimit, float64(s.Size))
	counter(ch, descEvictions, s.Evictions())
}

func collectUpstream(ch chan<- prometheus.Metric, s upstream.Stats) {
	servers := map[string]upstream.PathStats{} // both transports together
	for _, p := range s.Paths {
		name, transport := p.Server.String(), p.Transport.String()
		counter(ch, descUpQueries, p.Queries, name, transport)
		gauge(ch, descUpUp, boolean(p.Up), name, transport)
		gauge(ch, descUpRTT, p.RTT.Seconds(), name, transport, "cluster")
		gauge(ch, descUpRTT, p.ExternalRTT.Seconds(), name, transport, "external")
		sum := servers[name]
		for r, n := range p.Failures {
			sum.Failures[r] += n
		}
		sum.Mismatched += p.Mismatched
		sum.Latency.Merge(p.Latency)
		servers[name] = sum
	}
	for name, sum := range servers {
		for r, n := range sum.Failures {
			counter(ch, descUpFailures, n, name, upstream.Reason(r).String()) //nolint:gosec // an index
		}
		counter(ch, descUpMismatch, sum.Mismatched, name)
		ch <- prometheus.MustNewConstHistogram(descUpDuration, sum.Latency.Count(), sum.Latency.Sum.Seconds(), sum.Latency.Cumulative(), name)
	}
	counter(ch, descUpHedges, s.Hedges)
	counter(ch, descUpRetries, s.Retries)
	counter(ch, descUpResends, s.Resends)
	counter(ch, descUpFallbacks, s.Fallbacks)
	for k, n := range s.Denied {
		counter(ch, descUpBudget, n, upstream.Kind(k).String()) //nolint:gosec // an index
	}
}

func collectGuard(ch chan<- prometheus.Metric, s ctguard.Stats) {
	for _, v := range ctguard.Verdicts() {
		gauge(ch, descFlows, float64(s.Flows[v]), v.String())
	}
	for _, r := range ctguard.StaleReasons() {
		counter(ch, descDeleted, s.Deleted[r], r.String())
	}
	counter(ch, descEarly, s.DeletedFromCache)
	gauge(ch, descKnown, float64(s.Cached))
	counter(ch, descRecreated, s.Recreated)
	ch <- prometheus.MustNewConstHistogram(descSweep, s.SweepDuration.Count(), s.SweepDuration.Sum.Seconds(), s.SweepDuration.Cumulative())
	ch <- prometheus.MustNewConstHistogram(descNewsToPurge, s.PurgeLatency.Count(), s.PurgeLatency.Sum.Seconds(), s.PurgeLatency.Cumulative())
	for _, op := range ctguard.Ops() {
		counter(ch, descGuardErrors, s.Errors[op], string(op))
	}
	gauge(ch, descGuardState, 1, s.State.String())
}

func counter(ch chan<- prometheus.Metric, d *prometheus.Desc, n uint64, labels ...string) {
	ch <- prometheus.MustNewConstMetric(d, prometheus.CounterValue, float64(n), labels...)
}

func gauge(ch chan<- prometheus.Metric, d *prometheus.Desc, v float64, labels ...string) {
	ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, labels...)
}

// histogram sends a histogram of durations whose counts are by bucket, the last
// being above all bounds.
func histogram(ch chan<- prometheus.Metric, d *prometheus.Desc, bounds []time.Duration, counts []uint64, sum time.Duration, labels ...string) {
	buckets := make(map[float64]uint64, len(bounds))
	total := uint64(0)
	for i, n := range counts {
		total += n
		if i < len(bounds) {
			buckets[bounds[i].Seconds()] = total
		}
	}
	ch <- prometheus.MustNewConstHistogram(d, total, sum.Seconds(), buckets, labels...)
}

func boolean(b bool) float64 {
	if b {
		return 1
	}
	return 0
}

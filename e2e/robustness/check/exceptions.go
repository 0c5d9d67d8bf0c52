package check

import (
	"slices"
	"time"
)

// exception excuses the lookups in its scope that break one of its rules within its period.
type exception struct {
	kind   kind
	event  string
	scope  scope
	effect effect
	period period
}

// kind says why an exception is needed.
type kind uint8

const (
	limit  kind = iota // a limit of dnsguard's design
	noise              // the twins' results cannot be compared
	chance             // either twin can be unlucky, so SameRate applies instead
)

// effect is what happens to the lookups that an exception excuses.
type effect struct {
	text  string // for the generated tables
	rules []Rule // that the lookups may break
}

// The bounds of the exceptions.
const (
	heartbeat = time.Second
	// detection is the time to notice a lack of CPU, a cut-off or a recovery.
	detection = 2 * time.Second
	// comparison is the time to notice that the node is answered less often than its pods.
	comparison = 10 * time.Second
	// reconnection is the time to confirm that a cut-off has ended.
	reconnection = 3 * time.Second
	// repair is the interval at which dnsguard checks its rules and paths, plus a check's timeout.
	repair = 6500 * time.Millisecond
	// maxTTL is the lifetime of an answer that the Service watch has confirmed.
	maxTTL = 30 * time.Second
	// watchBackoff is the longest that client-go waits before it watches again.
	watchBackoff = time.Minute
	// failureTTL is how long dnsguard and CoreDNS's cache plugin each keep a SERVFAIL.
	failureTTL = 5 * time.Second
	// errorWait is how long dnsguard's upstream query can last if one attempt gets SERVFAIL and another
	// no response: half of timeouts.total, and one interval of the retransmission timer.
	errorWait = 3 * time.Second
	// forwardTimeout is how long CoreDNS's forward plugin tries to resolve a query.
	forwardTimeout = 5 * time.Second
	// readTimeout is how long one of its attempts waits. The query can fail that long after a
	// recovery.
	readTimeout = 2 * time.Second
	// earlyReinjection is how long dnsguard holds an unanswered query before it reinjects it.
	earlyReinjection = 300 * time.Millisecond
	// searchSteps is the number of names that a client with a search list tries in turn.
	searchSteps = 4
	// staleTimer is the default of timeouts.stale.
	staleTimer = 1200 * time.Millisecond
	// unprobedLimit is how long after an outage a pod may still be served without a probe.
	unprobedLimit = 5 * time.Second
	// gracePeriod is how long the guard keeps a new flow to an endpoint that has left.
	gracePeriod = 950 * time.Millisecond
	// removalTrusted is how long after an endpoint has left the guard deletes its flows without a
	// probe.
	removalTrusted = 30 * time.Second
	// nextLookup is the time for a client to notice that its connection was closed.
	nextLookup = 500 * time.Millisecond
)

// exceptions is the only source of excuses, and of the tables in ../EXCEPTIONS.md and ../README.md.
// docs/concepts/limits.md summarizes the limits by hand. The first row that matches applies.
var exceptions = []exception{
	{
		kind:   limit,
		event:  "dnsguard hangs or is killed",
		scope:  all,
		effect: fail,
		period: first(heartbeat, Hung, Killed),
	},
	{
		kind:   limit,
		event:  "dnsguard runs short of CPU, or resumes after a pause while that lasts",
		scope:  all,
		effect: failOrOutdated,
		period: first(detection, Starved),
	},
	{
		kind:   limit,
		event:  "dnsguard runs short of CPU while CoreDNS is unsynced, and so does not pause",
		scope:  all,
		effect: fail,
		period: starvedUnsynced,
	},
	{
		kind:   limit,
		event:  "an outage ends while dnsguard is short of CPU, and it does not pause until it has noticed",
		scope:  all,
		effect: failOrOutdated,
		period: starvedRecovery,
	},
	{
		kind:   limit,
		event:  "`dnsguard0` is deleted",
		scope:  listener,
		effect: fail,
		period: first(time.Second, DeviceDeleted),
	},
	{
		kind:   limit,
		event:  "a host firewall blocks the listener or flushes dnsguard's rules",
		scope:  netfilter,
		effect: fail,
		period: first(repair, Firewalled, RulesFlushed),
	},
	{
		kind:   limit,
		event:  "the rules are flushed while dnsguard is down or hung",
		scope:  linkLocal,
		effect: fail,
		period: flushedMeanwhile,
	},
	{
		kind:   limit,
		event:  "a host firewall blocks the listener or flushes the rules while dnsguard is short of CPU",
		scope:  netfilter,
		effect: fail,
		period: starvedRepair,
	},
	{
		kind:   limit,
		event:  "the conntrack table is full",
		scope:  pinned,
		effect: fail,
		period: during(detection, ConntrackFull),
	},
	{
		kind:   limit,
		event:  "a DNS pod that still answers leaves the endpoints, and the guard deletes its flows",
		scope:  bypassedUDP,
		effect: fail,
		period: atDeparture,
	},
	{
		kind:   limit,
		event:  "kube-proxy still uses that pod, and the guard deletes a flow that is in use again",
		scope:  oncePerGrace,
		effect: fail,
		period: whileDeparted,
	},
	{
		kind:   limit,
		event:  "kube-proxy still uses that pod, and a reply takes longer than the guard's grace period",
		scope:  slowReply,
		effect: fail,
		period: whileDeparted,
	},
	{
		kind:   limit,
		event:  "the node is cut off",
		scope:  listener,
		effect: failOrOutdated,
		period: untilCutOff,
	},
	{
		kind:   limit,
		event:  "the node is cut off, and has a stale answer from its cache or the Service watch",
		scope:  hasStale,
		effect: waitForStale,
		period: untilCutOff,
	},
	{
		kind:   limit,
		event:  "the node is cut off or kube-dns recovers, and the name's last response was an error",
		scope:  untested("pods' UDP"),
		effect: effect{text: "get that error again", rules: []Rule{NeverWorse}},
		period: period{text: "the first " + inSeconds(detection)},
	},
	{
		kind:  limit,
		event: "the node is cut off or kube-dns recovers, and the name has such an error",
		scope: untested("pods' UDP"),
		effect: effect{
			text:  "are up to " + inSeconds(staleTimer) + " late for each search step",
			rules: []Rule{NeverWorse},
		},
		period: period{text: "the first " + inSeconds(detection)},
	},
	{
		kind:   limit,
		event:  "the node is cut off, and the client has a search list",
		scope:  searching,
		effect: waitPerStep,
		period: untilCutOff,
	},
	{
		kind:   limit,
		event:  "the node is cut off, and kube-dns fails during such a delay",
		scope:  overtaken,
		effect: fail,
		period: untilCutOff,
	},
	{
		kind:   limit,
		event:  "the node is cut off, but its established flows still work",
		scope:  hostConnection,
		effect: failOrOutdated,
		period: during(reconnection, CutOff, PartlyCutOff),
	},
	{
		kind:   limit,
		event:  "the node is cut off, and the name depends on `search.expand`",
		scope:  untested("pods' UDP"),
		effect: fail,
		period: untilCutOff,
	},
	{
		kind:   limit,
		event:  "kube-dns recovers, and dnsguard has yet to notice",
		scope:  listener,
		effect: fail,
		period: after(detection, Outage, Lossy, CutOff, PartlyCutOff),
	},
	{
		kind:   limit,
		event:  "kube-dns recovers, and only type A is cached for a name",
		scope:  untested("AAAA for that name"),
		effect: effect{text: "get no IPv6 address", rules: []Rule{NeverWorse}},
		period: period{text: "the first " + inSeconds(detection)},
	},
	{
		kind:   limit,
		event:  "CoreDNS's resolver recovers, and CoreDNS and then dnsguard still cache its SERVFAIL",
		scope:  cachedFailure,
		effect: fail,
		period: after(2*failureTTL, ResolverDown),
	},
	{
		kind:   limit,
		event:  "CoreDNS syncs with the API server, and dnsguard still caches its SERVFAIL",
		scope:  failedInCluster,
		effect: fail,
		period: afterSync,
	},
	{
		kind: limit,
		event: "CoreDNS resumes after a hang and caches SERVFAIL for a name that it was forwarding, " +
			"and dnsguard caches that too",
		scope:  untested("that name, if it has no stale answer"),
		effect: fail,
		period: period{text: "the first " + inSeconds(2*failureTTL)},
	},
	{
		kind:  limit,
		event: "an answer over 1,232 bytes is fetched a second time, while TCP is blocked or the resolver is slow",
		scope: largeBuffer,
		effect: effect{
			text: "are up to 1 s late, plus twice the resolver's time; " +
				"not tested: later if TCP is dropped and the resolver is slow too, " +
				"because the wait for TCP then grows to two retransmission timeouts",
			rules: []Rule{NeverWorse},
		},
		period: during(0, TCPBlocked, ResolverSlow),
	},
	{
		kind:  limit,
		event: "a cached answer changes, and the node can fetch only part of the new one",
		scope: untested("TCP; UDP if the stale timer fires during the fetch, " +
			"or if the previous answer is over 1,232 bytes and a query with the largest buffer gets no answer"),
		effect: effect{text: "get the previous answer, or a truncated one", rules: []Rule{NeverWorse, Fresh}},
		period: period{text: "while it lasts, until the previous answer is too old to be served stale"},
	},
	{
		kind: limit,
		event: "only the node's TCP to CoreDNS is blocked, and large UDP responses do not arrive either, " +
			"as with `bufsize 1232`",
		scope:  untested("answers over 1,232 bytes, for clients that retry over TCP"),
		effect: fail,
		period: period{text: "while it lasts"},
	},
	{
		kind:   limit,
		event:  "a pod forwards to a client over a link with a smaller MTU",
		scope:  untested("UDP whose response exceeds that MTU; over IPv4, only if the MTU is below 700"),
		effect: fail,
		period: period{text: "while it lasts"},
	},
	{
		kind:   limit,
		event:  "kube-dns is down for a whole lookup, which dnsguard shortens by answering its search steps",
		scope:  searchClients,
		effect: failSooner,
		period: outlasted,
	},
	{
		kind:   limit,
		event:  "kube-dns is slow, and an idle pod waits for a new lease",
		scope:  untested("that pod's"),
		effect: effect{text: "are up to 0.6 s late", rules: []Rule{NeverWorse}},
		period: period{text: "while it lasts"},
	},
	{
		kind:   limit,
		event:  "CoreDNS gets 1.2 times its packet limit for over a minute",
		scope:  untested("uncached names"),
		effect: effect{text: "fail more often, by up to 1% of all", rules: []Rule{NeverWorse}},
		period: period{text: "while it lasts"},
	},
	{
		kind:   limit,
		event:  "CoreDNS's resolver gets 1.2 times its packet limit",
		scope:  untested("uncached external names"),
		effect: effect{text: "fail more often, by up to 20% of all", rules: []Rule{NeverWorse}},
		period: period{text: "while it lasts"},
	},
	{
		kind:   limit,
		event:  "the node forwards directly, and its resolver limits or drops the node's queries but not CoreDNS's",
		scope:  notReinjected,
		effect: failOrOutdated,
		period: during(failureTTL, OverLimit),
	},
	{
		kind:   limit,
		event:  "the node is over its resolver's limit, and glibc asks for A and AAAA in turn",
		scope:  reinjectedTwice,
		effect: effect{text: "are up to " + inSeconds(2*earlyReinjection) + " late", rules: []Rule{NeverWorse}},
		period: during(0, OverLimit),
	},
	{
		kind: limit,
		event: "the node is over its resolver's limit, " +
			"and kube-dns or the resolver fails or slows down before a query is reinjected",
		scope:  uncachedExternal,
		effect: fail,
		period: awaitingReinjection,
	},
	{
		kind:   limit,
		event:  "a host socket is bound to an interface that has no default gateway",
		scope:  untested("that socket's"),
		effect: fail,
		period: period{text: "until its address is in `intercept.exclude`"},
	},
	{
		kind:   limit,
		event:  "CoreDNS's resolver fails, or is slower than `timeouts.stale`",
		scope:  external,
		effect: stale,
		period: untilExpired(freshness+failureTTL, ResolverDown, BeyondStaleTimer),
	},
	{
		kind: limit,
		event: "a search domain of the node has a wildcard, " +
			"and its resolver fails or is slower than `timeouts.stale`",
		scope:  untested("Services' full names without a final dot"),
		effect: effect{text: "resolve to the Service instead of the wildcard", rules: []Rule{Fresh}},
		period: period{text: lasting(0)},
	},
	{
		kind:   limit,
		event:  "kube-dns fails or loses queries",
		scope:  all,
		effect: stale,
		period: untilExpired(freshness, Outage, Lossy),
	},
	{
		kind:   limit,
		event:  "an endpoint of kube-dns is unsynced",
		scope:  clusterNames,
		effect: stale,
		period: untilSynced,
	},
	{
		kind:   limit,
		event:  "an endpoint of kube-dns lags behind the API server",
		scope:  clusterNames,
		effect: stale,
		period: during(freshness, CoreDNSLags),
	},
	{
		kind:   limit,
		event:  "the Service watch is stalled without an error",
		scope:  clusterNames,
		effect: stale,
		period: unreportedChange,
	},
	{
		kind:   limit,
		event:  "the Service watch is stalled without an error, and a new Service was cached as an NXDOMAIN cut",
		scope:  untested("names below it"),
		effect: denied,
		period: period{text: inSeconds(maxTTL) + " from the change, plus the time for which CoreDNS caches NXDOMAIN"},
	},
	{
		kind:   limit,
		event:  "CoreDNS serves a name below an NXDOMAIN cut by a configuration that dnsguard has not read",
		scope:  untested("that name"),
		effect: denied,
		period: period{text: "until kubelet updates the mounted Corefile, or `search.cuts` is turned off"},
	},

	{
		kind:   limit,
		event:  "a policy denies a pod while kube-dns fails or loses queries",
		scope:  recentlyAllowed,
		effect: effect{text: "are still answered", rules: []Rule{Policies}},
		period: during(lease, Outage, Lossy),
	},
	{
		kind: limit,
		event: "a denied pod cannot be probed: kube-dns is down, the conntrack table is full, " +
			"or the node is cut off while pods lose queries",
		scope:  unprobed,
		effect: effect{text: "are answered", rules: []Rule{Policies}},
		period: untilProbed,
	},
	{
		kind:   limit,
		event:  "the annotation that switches interception off is set while dnsguard cannot see the DNS Service",
		scope:  all,
		effect: effect{text: "are still answered", rules: []Rule{StaysOff}},
		period: unseenSwitch,
	},
	{
		kind:   limit,
		event:  "the node has [an eBPF dataplane](../../docs/guide/ebpf-dataplanes.md)",
		scope:  listener,
		effect: unprotected,
		period: during(0, EBPFDataplane),
	},
	{
		kind:   limit,
		event:  "the node has an eBPF dataplane, and a pod is new",
		scope:  newToPod,
		effect: unprotected,
		period: during(0, EBPFDataplane),
	},
	{
		kind:   limit,
		event:  "an eBPF dataplane translates at the socket, and kube-dns has no ready endpoint",
		scope:  untested("all"),
		effect: unprotected,
		period: period{text: lasting(0)},
	},
	{
		kind:   limit,
		event:  "an eBPF dataplane translates at the socket, and has connected it to an endpoint that is removed",
		scope:  untested("that socket's"),
		effect: unprotected,
		period: period{text: "until it reconnects"},
	},
	{
		kind:   limit,
		event:  "dnsguard has restarted or bypassed the client since it resolved the name",
		scope:  notFromWatch,
		effect: unprotected,
		period: bypassedSince,
	},
	{
		kind:   limit,
		event:  "kube-dns fails, dnsguard has yet to notice, and a pod is new",
		scope:  newToPod,
		effect: unprotected,
		period: first(detection, Outage),
	},
	{
		kind:   limit,
		event:  "the Service watch reports a change late, which removes the new answer too",
		scope:  notWatched,
		effect: unprotected,
		period: invalidatedSince,
	},
	{
		kind:   limit,
		event:  "CoreDNS reports a timeout of its resolver as NODATA, which was also the previous answer",
		scope:  aliasFamily,
		effect: effect{text: "wait " + inSeconds(staleTimer) + " at each refresh", rules: []Rule{WaitsOnce}},
		period: during(0, ResolverDown),
	},
	{
		kind:   limit,
		event:  "a pod floods dnsguard",
		scope:  untested("that pod's"),
		effect: unprotected,
		period: period{text: lasting(time.Second)},
	},
	{
		kind:   limit,
		event:  "the client connected while it was bypassed",
		scope:  connection,
		effect: unprotected,
		period: period{text: "until it reconnects", covers: (*History).connectedToKubeDNS},
	},
	{
		kind:   limit,
		event:  "dnsguard exits, pauses or bypasses the client",
		scope:  connection,
		effect: reset,
		period: once(Killed, Down, Hung, Starved, Stall,
			DeviceDeleted, Firewalled, RulesFlushed, SwitchedOff, Denied),
	},
	{
		kind:   limit,
		event:  "kube-dns fails, loses queries or stops answering the node",
		scope:  connection,
		effect: reset,
		period: during(detection, Outage, Lossy, CutOff, PartlyCutOff),
	},

	{
		kind:   noise,
		event:  "the machine does not run the test",
		scope:  onceAllowed,
		effect: anyEffect,
		period: during(0, Stall),
	},
	{
		kind:   noise,
		event:  "the machine did not run the test after a change",
		scope:  all,
		effect: stale,
		period: untilExpired(freshness, Stall),
	},
	{
		kind:   noise,
		event:  "a fault has reached only one node",
		scope:  onceAllowed,
		effect: anyEffect,
		period: inTransition,
	},
	{
		kind:   noise,
		event:  "the control is slow without a cause",
		scope:  late,
		effect: effect{text: "are late", rules: []Rule{NeverWorse}},
		period: period{text: "while the control's lookup lasts", covers: (*History).machineBusy},
	},
	{
		kind:   noise,
		event:  "CoreDNS or libc reports a failure of the resolver as a negative answer",
		scope:  maskedExternal,
		effect: falselyNegative,
		period: whileResolverFails,
	},
	{
		kind:  noise,
		event: "CoreDNS resumes after a hang, and by chance caches a timeout of its resolver",
		scope: noStale,
		effect: effect{
			text:  "fail, are late or are falsely negative",
			rules: []Rule{NeverWorse, TrueAnswers},
		},
		period: interrupted,
	},
	{
		kind:   noise,
		event:  "libc reports a lost query as a negative answer",
		scope:  maskedLoss,
		effect: falselyNegative,
		period: whileQueriesAreLost,
	},
	{
		kind:   noise,
		event:  "both clients' TCP connections are with kube-dns, and back off or queue behind slow names",
		scope:  toKubeDNS,
		effect: fail,
		period: during(TCPUserTimeout, Lossy, Outage, ResolverDown, ResolverSlow, PartlyCutOff),
	},
	{
		kind:   noise,
		event:  "a CoreDNS pod exits or reloads, at a different moment on each node",
		scope:  wasToKubeDNS,
		effect: reset,
		period: atExit,
	},
	{
		kind:   noise,
		event:  "one choice of endpoint decides all lookups of a bypassed client",
		scope:  pinnedByChance,
		effect: fail,
		period: during(failureTTL, Lossy, ResolverDown, ResolverSlow, PartlyCutOff),
	},
	{
		kind:   noise,
		event:  "kube-dns fails while a lookup waits for a slow resolver, and the control already has its answer",
		scope:  bypassedExternal,
		effect: fail,
		period: awaitingResolver,
	},
	{
		kind:   noise,
		event:  "a bypassed client keeps its socket to the one unsynced endpoint",
		scope:  pinnedInCluster,
		effect: fail,
		period: during(0, PartlyUnsynced),
	},

	{
		kind:   chance,
		event:  "kube-dns answers some queries",
		scope:  all,
		effect: fail,
		period: atControl(0, Lossy),
	},
	{
		kind:   chance,
		event:  "one endpoint of kube-dns is unsynced",
		scope:  viaCluster,
		effect: fail,
		period: atControl(0, PartlyUnsynced),
	},
	{
		kind:   chance,
		event:  "kube-dns answers some of the node's flows",
		scope:  hostNetwork,
		effect: fail,
		period: atControl(0, PartlyCutOff),
	},
	{
		kind:   chance,
		event:  "the resolver fails, and CoreDNS's pods have cached different names",
		scope:  external,
		effect: fail,
		period: atControl(readTimeout+failureTTL, ResolverDown),
	},
	{
		kind:   chance,
		event:  "the resolver is slow, and CoreDNS's pods have cached different names",
		scope:  lateExternal,
		effect: effect{text: "are late", rules: []Rule{NeverWorse}},
		period: atControl(0, ResolverSlow),
	},
}

// excuse returns the exception that covers a lookup that breaks a rule, or nil.
func (h *History) excuse(rule Rule, l Lookup) *exception {
	// An outdated NXDOMAIN breaks two rules for one reason.
	alsoFresh := rule == NeverWorse && h.deniesExisting(l, l.Guarded)
	for i, e := range exceptions {
		applies := slices.Contains(e.effect.rules, rule) || (alsoFresh && slices.Contains(e.effect.rules, Fresh))
		if applies && e.scope.includes(h, l) && e.period.covers(h, l) {
			return &exceptions[i]
		}
	}
	return nil
}

// The effects.
var (
	fail       = effect{text: "fail or are late", rules: []Rule{NeverWorse}}
	failSooner = effect{
		text:  "fail, although a slower search would have outlasted the outage",
		rules: []Rule{NeverWorse},
	}
	failOrOutdated = effect{text: "fail, are late or are outdated", rules: []Rule{NeverWorse, Fresh}}
	waitForStale   = effect{
		text:  "are outdated, or up to " + inSeconds(staleTimer) + " late for each search step",
		rules: []Rule{NeverWorse, Fresh},
	}
	waitPerStep = effect{
		text:  "are " + inSeconds(earlyReinjection) + " late for each search step",
		rules: []Rule{NeverWorse},
	}
	stale           = effect{text: "get the previous answer, even NXDOMAIN", rules: []Rule{Fresh}}
	denied          = effect{text: "get NXDOMAIN", rules: []Rule{NeverWorse}}
	reset           = effect{text: "need a new connection", rules: []Rule{ResetOnce}}
	falselyNegative = effect{text: "are falsely negative", rules: []Rule{TrueAnswers}}
	unprotected     = effect{text: "fail in an outage, as on the control", rules: []Rule{SurvivesOutage}}
	anyEffect       = effect{
		text:  "break any rule, except by a false answer",
		rules: []Rule{NeverWorse, Fresh, Policies, StaysOff, SurvivesOutage, WaitsOnce, FailsOver, ResetOnce},
	}
)

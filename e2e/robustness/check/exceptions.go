package check

import (
	"fmt"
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

type kind uint8

const (
	limit  kind = iota // of dnsguard's design
	noise              // the twins' results cannot be compared
	chance             // either twin can be unlucky, so SameRate applies instead
)

type (
	scope struct {
		text     string
		includes func(*History, Lookup) bool
	}
	effect struct {
		text  string
		rules []Rule
	}
	period struct {
		text   string
		covers func(*History, Lookup) bool
	}
)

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
	// forwardTimeout is how long CoreDNS's forward plugin tries to resolve a query.
	forwardTimeout = 5 * time.Second
	// earlyReinjection is paid by each query of a lookup. The clients' search lists have searchSteps.
	earlyReinjection, searchSteps = 300 * time.Millisecond, 4
	// staleTimer is the default of timeouts.stale.
	staleTimer = 1200 * time.Millisecond
	// unprobedLimit is how long after an outage a pod may still be served without a probe.
	unprobedLimit = 5 * time.Second
	// nextLookup is the time for a client to notice that its connection was closed.
	nextLookup = 500 * time.Millisecond
)

// exceptions is the only source of excuses, and of the tables in docs/limits.md and
// e2e/robustness/README.md. The first row that matches applies.
var exceptions = []exception{
	{limit, "dnsguard hangs or is killed", all, fail, first(heartbeat, Hung, Killed)},
	{limit, "dnsguard runs short of CPU, or resumes after a pause while that lasts", all, fail, first(detection, Starved)},
	{limit, "dnsguard runs short of CPU while CoreDNS is unsynced, and so does not pause", all, fail, starvedUnsynced},
	{limit, "`dnsguard0` is deleted", listener, fail, first(time.Second, DeviceDeleted)},
	{limit, "a host firewall blocks the listener or flushes dnsguard's rules", netfilter, fail, first(repair, Firewalled, RulesFlushed)},
	{limit, "the rules are flushed while dnsguard is down or hung", linkLocal, fail, flushedMeanwhile},
	{limit, "the conntrack table is full", pinned, fail, during(detection, ConntrackFull)},
	{limit, "the node is cut off", listener, failOrOutdated, untilCutOff},
	{limit, "the node is cut off, and has a stale answer from its cache or the Service watch", hasStale, waitForStale, untilCutOff},
	{limit, "the node is cut off or kube-dns recovers, and the name's last response was an error", untested("pods' UDP"), effect{"get that error again", []Rule{NeverWorse}}, period{text: "the first " + inSeconds(detection)}},
	{limit, "the node is cut off or kube-dns recovers, and the name has such an error or goes to a server after `service`", untested("pods' UDP"), effect{"are up to " + inSeconds(staleTimer) + " late for each search step", []Rule{NeverWorse}}, period{text: "the first " + inSeconds(detection)}},
	{limit, "the node is cut off, and the client has a search list", searching, waitPerStep, untilCutOff},
	{limit, "the node is cut off, but its established flows still work", hostConnection, failOrOutdated, during(reconnection, CutOff, PartlyCutOff)},
	{limit, "the node is cut off, and the name depends on `search.expand`", untested("pods' UDP"), fail, untilCutOff},
	{limit, "kube-dns recovers, and dnsguard has yet to notice", listener, fail, after(detection, Outage, Lossy, CutOff, PartlyCutOff)},
	{limit, "CoreDNS's resolver recovers, and CoreDNS and then dnsguard still cache its SERVFAIL", cachedFailure, fail, after(2*failureTTL, ResolverDown)},
	{
		limit, "CoreDNS syncs with the API server, and dnsguard still caches its SERVFAIL",
		failedInCluster, fail, afterSync,
	},
	{limit, "CoreDNS resumes after a hang and caches SERVFAIL for a name that it was forwarding, and dnsguard caches that too", untested("that name, if it has no stale answer"), fail, period{text: "the first " + inSeconds(2*failureTTL)}},
	{limit, "an answer over 1,232 bytes is fetched a second time, while TCP is blocked or the resolver is slow", largeBuffer, effect{"are up to 1 s late, plus twice the resolver's time", []Rule{NeverWorse}}, during(0, TCPBlocked, ResolverSlow)},
	{limit, "kube-dns is down for a whole lookup, which dnsguard shortens by answering its search steps", searchClients, failSooner, outlasted},
	{limit, "kube-dns is slow, and an idle pod waits for a new lease", untested("that pod's"), effect{"are up to 0.6 s late", []Rule{NeverWorse}}, period{text: "while it lasts"}},
	{limit, "CoreDNS gets 1.2 times its packet limit for over a minute", untested("uncached names"), effect{"fail more often, by up to 1% of all", []Rule{NeverWorse}}, period{text: "while it lasts"}},
	{limit, "CoreDNS's resolver gets 1.2 times its packet limit", untested("uncached external names"), effect{"fail more often, by up to 20% of all", []Rule{NeverWorse}}, period{text: "while it lasts"}},
	{limit, "a host socket is bound to an interface that has no default gateway", untested("that socket's"), fail, period{text: "until its address is in `intercept.exclude`"}},
	{limit, "CoreDNS's resolver fails, or is slower than `timeouts.stale`", external, stale, untilExpired(freshness+failureTTL, ResolverDown, BeyondStaleTimer)},
	{limit, "a search domain of the node has a wildcard, and its resolver fails or is slower than `timeouts.stale`", untested("Services' full names without a final dot"), effect{"resolve to the Service instead of the wildcard", []Rule{Fresh}}, period{text: lasting(0)}},
	{limit, "kube-dns fails or loses queries", all, stale, untilExpired(freshness, Outage, Lossy)},
	{limit, "an endpoint of kube-dns is unsynced", clusterNames, stale, untilSynced},
	{limit, "an endpoint of kube-dns lags behind the API server", clusterNames, stale, during(freshness, CoreDNSLags)},
	{limit, "the Service watch is stalled without an error", clusterNames, stale, unreportedChange},
	{limit, "the Service watch is stalled without an error, and a new Service was cached as an NXDOMAIN cut", untested("names below it"), denied, period{text: inSeconds(maxTTL) + " from the change, plus the time for which CoreDNS caches NXDOMAIN"}},
	{limit, "CoreDNS serves a name below an NXDOMAIN cut by a configuration that dnsguard has not read", untested("that name"), denied, period{text: "until kubelet updates the mounted Corefile, or `search.cuts` is turned off"}},

	{limit, "a policy denies a pod while kube-dns fails or loses queries", onceAllowed, effect{"are still answered", []Rule{Policies}}, during(lease, Outage, Lossy)},
	{
		limit, "a denied pod cannot be probed: kube-dns is down, the conntrack table is full, " +
			"or the node is cut off while pods lose queries",
		unprobed,
		effect{"are answered", []Rule{Policies}},
		untilProbed,
	},
	{limit, "the annotation that switches interception off is set while dnsguard cannot see the DNS Service", all, effect{"are still answered", []Rule{StaysOff}}, unseenSwitch},
	{limit, "the node has [an eBPF dataplane](guide/ebpf-dataplanes.md)", listener, unprotected, during(0, EBPFDataplane)},
	{limit, "the node has an eBPF dataplane, and a pod is new", newToPod, unprotected, during(0, EBPFDataplane)},
	{limit, "an eBPF dataplane translates at the socket, and kube-dns has no ready endpoint", untested("all"), unprotected, period{text: lasting(0)}},
	{limit, "an eBPF dataplane translates at the socket, and has connected it to an endpoint that is removed", untested("that socket's"), unprotected, period{text: "until it reconnects"}},
	{limit, "dnsguard has restarted or bypassed the client since it resolved the name", notFromWatch, unprotected, bypassedSince},
	{limit, "kube-dns fails, dnsguard has yet to notice, and a pod is new", newToPod, unprotected, first(detection, Outage)},
	{limit, "the Service watch reports a change late, which removes the new answer too", notWatched, unprotected, invalidatedSince},
	{
		limit, "CoreDNS reports a timeout of its resolver as NODATA, which was also the previous answer",
		aliasFamily,
		effect{"wait " + inSeconds(staleTimer) + " at each refresh", []Rule{WaitsOnce}},
		during(0, ResolverDown),
	},
	{limit, "a pod floods dnsguard", untested("that pod's"), unprotected, period{text: lasting(time.Second)}},
	{limit, "the client connected while it was bypassed", connection, unprotected, period{"until it reconnects", (*History).connectedToKubeDNS}},
	{limit, "dnsguard exits, pauses or bypasses the client", connection, reset, once(Killed, Down, Hung, Starved, Stall, DeviceDeleted, Firewalled, RulesFlushed, SwitchedOff, Denied)},
	{limit, "kube-dns fails, loses queries or stops answering the node", connection, reset, during(detection, Outage, Lossy, CutOff, PartlyCutOff)},

	{noise, "the machine does not run the test", onceAllowed, anyEffect, during(0, Stall)},
	{noise, "the machine did not run the test after a change", all, stale, untilExpired(freshness, Stall)},
	{noise, "a fault has reached only one node", onceAllowed, anyEffect, inTransition},
	{noise, "the control is slow without a cause", late, effect{"are late", []Rule{NeverWorse}}, period{"while the control's lookup lasts", (*History).machineBusy}},
	{noise, "CoreDNS or libc reports a failure of the resolver as a negative answer", maskedExternal, falselyNegative, during(2*failureTTL, ResolverDown)},
	{noise, "CoreDNS resumes after a hang, and by chance caches a timeout of its resolver", noStale, effect{"fail, are late or are falsely negative", []Rule{NeverWorse, TrueAnswers}}, interrupted},
	{noise, "libc reports a lost query as a negative answer", maskedLoss, falselyNegative, period{"while it lasts", func(h *History, l Lookup) bool { return h.overlaps(l.At, l.end(), Outage, Lossy) }}},
	{noise, "both clients' TCP connections are with kube-dns, and back off or queue behind slow names", toKubeDNS, fail, during(TCPUserTimeout, Lossy, Outage, ResolverDown, ResolverSlow, PartlyCutOff)},
	{noise, "a CoreDNS pod exits, at a different moment on each node", wasToKubeDNS, reset, atExit},
	{noise, "one choice of endpoint decides all lookups of a bypassed client", pinnedByChance, fail, during(failureTTL, Lossy, ResolverDown, ResolverSlow, PartlyCutOff)},
	{noise, "a bypassed client keeps its socket to the one unsynced endpoint", pinnedInCluster, fail, during(0, PartlyUnsynced)},

	{chance, "kube-dns answers some queries", all, fail, atControl(0, Lossy)},
	{chance, "one endpoint of kube-dns is unsynced", viaCluster, fail, atControl(0, PartlyUnsynced)},
	{chance, "kube-dns answers some of the node's flows", hostNetwork, fail, atControl(0, PartlyCutOff)},
	{chance, "the resolver fails, and CoreDNS's pods have cached different names", external, fail, atControl(failureTTL, ResolverDown)},
	{chance, "the resolver is slow, and CoreDNS's pods have cached different names", lateExternal, effect{"are late", []Rule{NeverWorse}}, atControl(0, ResolverSlow)},
}

// excuse returns the exception that covers a lookup that breaks a rule, or nil.
func (h *History) excuse(rule Rule, l Lookup) *exception {
	// An outdated NXDOMAIN breaks two rules for one reason.
	alsoFresh := rule == NeverWorse && h.deniesExisting(l, l.Guarded)
	for i, e := range exceptions {
		applies := slices.Contains(e.effect.rules, rule) || alsoFresh && slices.Contains(e.effect.rules, Fresh)
		if applies && e.scope.includes(h, l) && e.period.covers(h, l) {
			return &exceptions[i]
		}
	}
	return nil
}

// The effects.
var (
	fail            = effect{"fail or are late", []Rule{NeverWorse}}
	failSooner      = effect{"fail, although a slower search would have outlasted the outage", []Rule{NeverWorse}}
	failOrOutdated  = effect{"fail, are late or are outdated", []Rule{NeverWorse, Fresh}}
	waitForStale    = effect{"are outdated, or up to " + inSeconds(staleTimer) + " late for each search step", []Rule{NeverWorse, Fresh}}
	waitPerStep     = effect{"are " + inSeconds(earlyReinjection) + " late for each search step", []Rule{NeverWorse}}
	stale           = effect{"get the previous answer, even NXDOMAIN", []Rule{Fresh}}
	denied          = effect{"get NXDOMAIN", []Rule{NeverWorse}}
	reset           = effect{"need a new connection", []Rule{ResetOnce}}
	falselyNegative = effect{"are falsely negative", []Rule{TrueAnswers}}
	unprotected     = effect{"fail in an outage, as on the control", []Rule{SurvivesOutage}}
	anyEffect       = effect{"break any rule, except by a false answer", []Rule{NeverWorse, Fresh, Policies, StaysOff, SurvivesOutage, WaitsOnce, ResetOnce}}
)

// The scopes.
var (
	all            = where("all", func(Lookup) bool { return true })
	listener       = where("TCP, host network", Lookup.usesListener)
	netfilter      = where("TCP, host network, link-local address", Lookup.usesRules)
	linkLocal      = where("link-local address", func(l Lookup) bool { return l.Client.LinkLocal })
	hostNetwork    = where("host network", func(l Lookup) bool { return l.Client.Host })
	pinned         = where("a UDP socket or TCP connection that stays open", func(l Lookup) bool { return l.Client.Pinned })
	connection     = where("an open TCP connection", Lookup.keepsConnection)
	hostConnection = where("a host client's open TCP connection", func(l Lookup) bool { return l.Client.Host && l.keepsConnection() })
	external       = where("external names", func(l Lookup) bool { return l.Name.External })
	clusterNames   = where("names of Services", func(l Lookup) bool { return l.Name.inCluster() })
	viaCluster     = where("cluster names, and clients with a search list", Lookup.queriesCluster)
	searchClients  = where("clients with a search list", func(l Lookup) bool { return l.Client.Search })
	notWatched     = where("names of headless and ExternalName Services", func(l Lookup) bool { return l.Name.inCluster() && !l.Name.ClusterIP })
	maskedExternal = where("ExternalName Services, and external names with a search list", func(l Lookup) bool {
		return l.Name.Alias && l.Guarded.Answer == NoData || l.Name.External && l.Client.Search && l.Guarded.negative()
	})
	aliasFamily = where("ExternalName Services whose target lacks a queried IP family", func(l Lookup) bool {
		return l.Name.Alias && l.Client.Search && l.Guarded.Took <= staleTimer+noticeable
	})
	maskedLoss = where("clients with a search list", func(l Lookup) bool { return l.Client.Search && l.Guarded.negative() })

	largeBuffer = scope{"host-network UDP with a larger buffer", func(h *History, l Lookup) bool {
		resolver := ResolverLatency
		if h.overlaps(l.At, l.end(), ResolverSlow) {
			resolver = SlowestResolver
		}
		return l.Client.Host && !l.Client.TCP && l.Name.Large && l.Control.Answer != Truncated &&
			l.Guarded.Took >= l.Control.Took && l.Guarded.Took <= l.Control.Took+time.Second+2*resolver
	}}
	lateExternal = scope{"external names", func(h *History, l Lookup) bool { return l.Name.External && h.succeeded(l, l.Guarded) }}
	// libc and CoreDNS report the SERVFAIL in their own ways.
	cachedFailure = scope{"external names that have failed", func(h *History, l Lookup) bool {
		return l.Name.External && (l.Guarded.Failure == "SERVFAIL" || l.Client.Search || l.Name.Alias) &&
			h.before(l, func(e Lookup) bool { return !h.succeeded(e, e.Guarded) })
	}}
	// libc retries after a SERVFAIL, so the failure may be that of the same lookup.
	failedInCluster = scope{"cluster names that have failed", func(h *History, l Lookup) bool {
		failedBefore := h.before(l, func(e Lookup) bool { return !h.succeeded(e, e.Guarded) })
		if l.Client.Search {
			return l.Name.inCluster() && (failedBefore || h.overlaps(l.At, l.At, Unsynced))
		}
		return l.Name.inCluster() && failedBefore && l.Guarded.Failure == "SERVFAIL"
	}}
	// getaddrinfo reports SERVFAIL and a timeout alike, and may retry either. For libc, any failure or
	// delay therefore counts as SERVFAIL.
	noStale = scope{"external names for which dnsguard may have no stale answer", func(h *History, l Lookup) bool {
		servfail := l.Guarded.Failure == "SERVFAIL" || maskedExternal.includes(h, l) || l.Client.Search && (l.Guarded.Answer == "" || h.wasTrue(l, l.Guarded))
		if !l.Name.External || !servfail {
			return false
		}
		resolved, ok := h.lastResolved(l)
		return !ok || h.mayBypass(l, resolved.At, l.end())
	}}
	late     = scope{"all", func(h *History, l Lookup) bool { return h.lateBy(l, Forever) }}
	hasStale = scope{"pods' UDP", func(h *History, l Lookup) bool {
		if h.before(l, func(e Lookup) bool { return e.Guarded.Answer != "" }) {
			return h.lateBy(l, l.steps()*staleTimer) || h.outdated(l)
		}
		return (l.Client.Search || l.Name.ClusterIP) && h.lateBy(l, l.steps()*staleTimer)
	}}
	searching = scope{"pods' UDP", func(h *History, l Lookup) bool { return h.lateBy(l, l.steps()*earlyReinjection) }}
	// No delay explains an answer to a pod that was never allowed.
	onceAllowed = scope{"all, unless the pod was never allowed", func(h *History, l Lookup) bool {
		return !h.neverAllowed(l)
	}}
	unprobed = scope{"that pod's, for names in the cache or the Service watch", func(h *History, l Lookup) bool {
		return h.knownToNode(l) && !h.probed(l) && !h.overlaps(l.At, l.At, EBPFDataplane)
	}}
	newToPod = scope{"names that only other pods have resolved", func(h *History, l Lookup) bool {
		resolved, ok := h.lastResolved(l)
		return ok && resolved.Pod != l.Pod
	}}
	// The period bypassedSince leaves those Services out.
	notFromWatch    = scope{"all, except ClusterIP Services after a restart while kube-dns has no endpoint", all.includes}
	pinnedInCluster = scope{"cluster names", func(h *History, l Lookup) bool {
		bypassed := h.mayBypass(l, l.At, l.end()) || h.connectedToKubeDNS(l)
		return l.Client.Pinned && l.Name.inCluster() && bypassed
	}}
	wasToKubeDNS = scope{"a TCP connection that was opened during a bypass", func(h *History, l Lookup) bool {
		l.Guarded.Dialed, _ = h.lastDialed(l)
		return h.connectedToKubeDNS(l)
	}}
	toKubeDNS      = scope{"an open TCP connection", (*History).connectedToKubeDNS}
	pinnedByChance = scope{"a socket that stays open", func(h *History, l Lookup) bool {
		return l.Client.Pinned && h.mayBypass(l, l.At, l.end()) &&
			(h.overlaps(l.At, l.end(), Lossy) || l.Client.Host && h.overlaps(l.At, l.end(), PartlyCutOff) ||
				l.Name.External && h.overlaps(l.At-failureTTL, l.end(), ResolverDown, ResolverSlow))
	}}
)

func where(text string, includes func(Lookup) bool) scope {
	return scope{text, func(_ *History, l Lookup) bool { return includes(l) }}
}

// untested is the scope of an exception that no fault or client of the test can cause.
func untested(text string) scope {
	return where(text+" (not tested)", func(Lookup) bool { return false })
}

// lateBy reports whether l succeeded and was noticeably late, but by no more than d.
func (h *History) lateBy(l Lookup, d time.Duration) bool {
	return h.succeeded(l, l.Guarded) && h.worse(l, l.Guarded, l.Control) && l.Guarded.Took <= l.Control.Took+d+Precision
}

// before reports whether an earlier lookup of the same name matches.
func (h *History) before(l Lookup, match func(Lookup) bool) bool {
	return slices.ContainsFunc(h.Lookups, func(e Lookup) bool { return e.Name.FQDN == l.Name.FQDN && e.At < l.At && match(e) })
}

// machineBusy reports whether the control was slow without a cause while l was in flight.
func (h *History) machineBusy(l Lookup) bool {
	return slices.ContainsFunc(h.Lookups, func(c Lookup) bool {
		end := c.At + c.Control.Took
		return c.Control.Took > Precision/2+ResolverLatency && c.At <= l.due() && l.At <= end && !c.Client.TCP && !c.Name.Large &&
			h.succeeded(c, c.Control) && !h.overlaps(c.At, end, Outage, Lossy) && !(c.Name.External && h.overlaps(c.At, end, ResolverDown, ResolverSlow))
	})
}

// The periods that no function below describes.
var (
	untilCutOff = period{
		fmt.Sprintf("the first %s; %s if the node gets some answers", inSeconds(detection), inSeconds(comparison)),
		func(h *History, l Lookup) bool {
			return first(detection, CutOff).covers(h, l) || first(comparison, PartlyCutOff).covers(h, l) && during(0, PartlyCutOff).covers(h, l)
		},
	}
	outlasted = period{"while it lasts", func(h *History, l Lookup) bool {
		return l.Control.Took > l.Guarded.Took && h.covers(l.At, l.end(), Outage)
	}}
	// When CoreDNS resumes, its resolver's response races with the deadline that has passed meanwhile.
	interrupted = period{
		fmt.Sprintf("the first %s, if the hang lasted %s and began within %s of a lookup of the name", inSeconds(failureTTL), inSeconds(forwardTimeout), inSeconds(Precision)),
		func(h *History, l Lookup) bool {
			return h.any([]State{CoreDNSHung}, func(w Window) bool {
				inFlight := func(e Lookup) bool { return e.At-Precision <= w.From && w.From <= e.end()+Precision }
				return w.To-w.From >= forwardTimeout-Precision && l.At-failureTTL-Precision <= w.To && w.To <= l.due() && h.before(l, inFlight)
			})
		},
	}
	flushedMeanwhile = period{"until " + inSeconds(repair) + " after its return", func(h *History, l Lookup) bool {
		return h.any([]State{Down, Hung}, func(w Window) bool {
			return w.From <= l.due() && l.At-repair-Precision <= w.To && h.began(w.From-repair, min(l.due(), w.To), RulesFlushed)
		})
	}}
	unreportedChange = period{inSeconds(maxTTL) + " from the change", func(h *History, l Lookup) bool {
		changed, _ := h.validUntil(l, l.Guarded)
		return l.At <= changed+maxTTL+Precision && h.overlaps(changed, changed+freshness, WatchStalled) && during(freshness, WatchStalled).covers(h, l)
	}}
	unseenSwitch = period{lasting(switchOff) + "; a failed watch resumes within " + inSeconds(watchBackoff), func(h *History, l Lookup) bool {
		unseen := func(d time.Duration, states ...State) bool {
			return h.any(states, func(w Window) bool {
				return l.At <= w.To+d+Precision && h.began(w.From-switchOff, min(w.To+d, l.At), SwitchedOff)
			})
		}
		return unseen(switchOff, WatchStalled, Hung, Starved, ServiceDeleted) || unseen(watchBackoff, WatchFailed)
	}}
	bypassedSince = period{
		fmt.Sprintf("until the name is resolved again; dnsguard serves clients again within %s, or %s after repeated pauses", inSeconds(resumption), inSeconds(maxResumption)),
		(*History).bypassedSinceResolved,
	}
	untilProbed = period{lasting(unprobedLimit), func(h *History, l Lookup) bool {
		held := func(states ...State) bool { return h.overlaps(l.At-unprobedLimit-Precision, l.end(), states...) }
		return held(Outage, ConntrackFull) || (held(CutOff, PartlyCutOff) && held(Lossy))
	}}
	// Cached failures end with dnsguard's unsynced state, which one unsynced endpoint does not cause.
	afterSync = period{
		fmt.Sprintf("the first %s; %s if only some endpoints were unsynced", inSeconds(detection), inSeconds(failureTTL)),
		func(h *History, l Lookup) bool {
			return after(detection, Unsynced).covers(h, l) || after(failureTTL, PartlyUnsynced).covers(h, l)
		},
	}
	untilSynced = period{
		fmt.Sprintf("%s; %s if only some endpoints were unsynced", lasting(detection), inSeconds(failureTTL)),
		func(h *History, l Lookup) bool {
			return during(0, Unsynced, PartlyUnsynced).covers(h, l) || afterSync.covers(h, l)
		},
	}
	starvedUnsynced = period{lasting(detection), func(h *History, l Lookup) bool {
		return during(0, Starved).covers(h, l) && during(detection, Unsynced).covers(h, l)
	}}
	invalidatedSince = period{"until the name is resolved again; a failed watch resumes within " + inSeconds(watchBackoff), func(h *History, l Lookup) bool {
		resolved, _ := h.lastResolved(l)
		return slices.ContainsFunc(h.Versions[l.Name.FQDN], func(v Version) bool {
			return h.covers(v.From, max(v.From, resolved.At-freshness), WatchStalled) || h.covers(v.From, max(v.From, resolved.At-watchBackoff), WatchFailed)
		})
	}}
	// A connection that is opened during the lameduck period goes to another pod.
	atExit = period{"once, within " + inSeconds(nextLookup), func(h *History, l Lookup) bool {
		previous, _ := h.lastDialed(l)
		return h.any([]State{Lameduck}, func(w Window) bool {
			sinceExit := l.Guarded.Dialed - w.To
			return previous <= w.From+Precision && -Precision <= sinceExit && sinceExit <= nextLookup+Precision
		})
	}}
	inTransition = period{"while it lasts", func(h *History, l Lookup) bool {
		controlEnd := l.At + l.Control.Took
		return h.overlaps(l.At, min(l.end(), controlEnd+Precision), Transition) ||
			h.succeeded(l, l.Control) && h.overlaps(controlEnd, controlEnd, Transition)
	}}
)

// first covers the lookups that are in flight when a state begins, or start within d.
func first(d time.Duration, states ...State) period {
	return period{"the first " + inSeconds(d), func(h *History, l Lookup) bool { return h.began(l.At-d-Precision, l.due(), states...) }}
}

// after is like first for the end of a state.
func after(d time.Duration, states ...State) period {
	return period{"the first " + inSeconds(d), func(h *History, l Lookup) bool { return h.ended(l.At-d-Precision, l.due(), states...) }}
}

// once covers one reconnection at the start of a state, and one at its end.
func once(states ...State) period {
	return period{"once at its start and end", func(h *History, l Lookup) bool {
		previous, _ := h.lastDialed(l)
		return h.began(previous, l.Guarded.Dialed, states...) || h.ended(previous, l.Guarded.Dialed, states...)
	}}
}

// during covers a state and d more.
func during(d time.Duration, states ...State) period {
	return period{lasting(d), func(h *History, l Lookup) bool { return h.overlaps(l.At-d-Precision, l.due(), states...) }}
}

// atControl is like during for a state that decides the control's result.
func atControl(d time.Duration, states ...State) period {
	return period{lasting(d), func(h *History, l Lookup) bool { return h.overlaps(l.At-d, l.At+l.Control.Took, states...) }}
}

// untilExpired is like during, and adds the time for which an answer may be cached.
func untilExpired(d time.Duration, states ...State) period {
	return period{lasting(d) + ", plus an external name's TTL", func(h *History, l Lookup) bool {
		return h.overlaps(l.At-l.Name.TTL-d-Precision, l.end(), states...)
	}}
}

func lasting(d time.Duration) string {
	if d == 0 {
		return "while it lasts"
	}
	return "while it lasts, and " + inSeconds(d) + " more"
}

func inSeconds(d time.Duration) string { return fmt.Sprintf("%g s", d.Seconds()) }

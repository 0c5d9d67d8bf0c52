package check

import (
	"slices"
	"time"
)

// scope is the set of lookups to which an exception applies.
type scope struct {
	text     string // for the generated tables
	includes func(*History, Lookup) bool
}

// Scopes that depend only on the lookup.
var (
	all           = where("all", func(Lookup) bool { return true })
	listener      = where("TCP, host network", Lookup.usesListener)
	netfilter     = where("TCP, host network, link-local address", Lookup.usesRules)
	linkLocal     = where("link-local address", func(l Lookup) bool { return l.Client.LinkLocal })
	hostNetwork   = where("host network", func(l Lookup) bool { return l.Client.Host })
	connection    = where("an open TCP connection", Lookup.keepsConnection)
	external      = where("external names", func(l Lookup) bool { return l.Name.External })
	clusterNames  = where("names of Services", func(l Lookup) bool { return l.Name.inCluster() })
	viaCluster    = where("cluster names, and clients with a search list", Lookup.queriesCluster)
	searchClients = where("clients with a search list", func(l Lookup) bool { return l.Client.Search })

	pinned = where("a UDP socket or TCP connection that stays open", func(l Lookup) bool {
		return l.Client.Pinned
	})
	hostConnection = where("a host client's open TCP connection", func(l Lookup) bool {
		return l.Client.Host && l.keepsConnection()
	})
	notWatched = where("names of headless and ExternalName Services", func(l Lookup) bool {
		return l.Name.inCluster() && !l.Name.ClusterIP
	})
	maskedExternal = where("ExternalName Services, and external names with a search list", func(l Lookup) bool {
		maskedByCoreDNS := l.Name.Alias && l.Guarded.Answer == NoData
		maskedByLibc := l.Name.External && l.Client.Search && l.Guarded.negative()
		return maskedByCoreDNS || maskedByLibc
	})
	aliasFamily = where("ExternalName Services whose target lacks a queried IP family", func(l Lookup) bool {
		return l.Name.Alias && l.Client.Search && l.Guarded.Took <= staleTimer+noticeable
	})
	maskedLoss = where("clients with a search list", func(l Lookup) bool {
		return l.Client.Search && l.Guarded.negative()
	})
)

// Scopes that depend on the rest of the history.
var (
	largeBuffer = scope{
		text: "host-network UDP with a larger buffer",
		includes: func(h *History, l Lookup) bool {
			resolver := ResolverLatency
			if h.overlaps(l.At, l.end(), ResolverSlow) {
				resolver = SlowestResolver
			}
			hostUDP := l.Client.Host && !l.Client.TCP
			fitsBuffer := l.Name.Large && l.Control.Answer != Truncated
			delay := l.Guarded.Took - l.Control.Took
			return hostUDP && fitsBuffer && 0 <= delay && delay <= time.Second+2*resolver
		},
	}

	bypassedUDP = scope{
		text:     "bypassed UDP",
		includes: func(h *History, l Lookup) bool { return !l.Client.TCP && h.mayBypass(l, l.At, l.At) },
	}

	bypassedExternal = scope{
		text:     "a bypassed client's external names",
		includes: func(h *History, l Lookup) bool { return l.Name.External && h.mayBypass(l, l.At, l.At) },
	}

	oncePerGrace = scope{
		text: "those in flight on a bypassed UDP socket that stays open, once in " + inSeconds(gracePeriod),
		includes: func(h *History, l Lookup) bool {
			lostJustBefore := func(e Lookup) bool {
				recent := l.At-gracePeriod+Precision < e.At && e.At+e.Control.Took+ResolverLatency < l.At
				return recent && e.Client == l.Client && h.worse(e, e.Guarded, e.Control)
			}
			return l.Client.Pinned && bypassedUDP.includes(h, l) && !slices.ContainsFunc(h.Lookups, lostJustBefore)
		},
	}

	slowReply = scope{
		text:     "external names, while the resolver is slow",
		includes: func(h *History, l Lookup) bool { return l.Name.External && h.overlaps(l.At, l.due(), ResolverSlow) },
	}

	lateExternal = scope{
		text:     "external names",
		includes: func(h *History, l Lookup) bool { return l.Name.External && h.succeeded(l, l.Guarded) },
	}

	cachedFailure = scope{
		text: "external names that have failed",
		includes: func(h *History, l Lookup) bool {
			// A SERVFAIL is not visible as such behind libc, or behind the CNAME of an ExternalName
			// Service.
			maybeServfail := l.Guarded.Failure == "SERVFAIL" || l.Client.Search || l.Name.Alias
			return l.Name.External && maybeServfail && h.failedBefore(l)
		},
	}

	failedInCluster = scope{
		text: "cluster names that have failed",
		includes: func(h *History, l Lookup) bool {
			if !l.Name.inCluster() {
				return false
			}
			if l.Client.Search {
				// libc retries after a SERVFAIL, so the failure may be that of the same lookup.
				return h.failedBefore(l) || h.overlaps(l.At, l.At, Unsynced)
			}
			return h.failedBefore(l) && l.Guarded.Failure == "SERVFAIL"
		},
	}

	noStale = scope{
		text: "external names for which dnsguard may have no stale answer",
		includes: func(h *History, l Lookup) bool {
			// getaddrinfo reports SERVFAIL and a timeout alike, and may retry either. For libc, any
			// failure or delay therefore counts as SERVFAIL.
			hiddenByLibc := l.Client.Search && (l.Guarded.Answer == "" || h.wasTrue(l, l.Guarded))
			servfail := l.Guarded.Failure == "SERVFAIL" || maskedExternal.includes(h, l) || hiddenByLibc
			return l.Name.External && servfail && h.mayLackStale(l)
		},
	}

	late = scope{
		text:     "all",
		includes: func(h *History, l Lookup) bool { return h.lateBy(l, Forever) },
	}

	hasStale = scope{
		text: "pods' UDP",
		includes: func(h *History, l Lookup) bool {
			waited := h.lateBy(l, l.steps()*staleTimer)
			cached := h.before(l, func(e Lookup) bool { return e.Guarded.Answer != "" })
			if cached {
				return waited || h.outdated(l)
			}
			fromWatch := l.Client.Search || l.Name.ClusterIP
			return fromWatch && waited
		},
	}

	notReinjected = scope{
		text: "external names over TCP or from the host network; over pods' UDP only those with a stale answer, " +
			"which comes within " + inSeconds(staleTimer) + " for each search step",
		includes: func(h *History, l Lookup) bool {
			if !l.Name.rateLimited() {
				return false
			}
			cached := h.before(l, func(e Lookup) bool { return e.Guarded.Answer != "" })
			return l.usesListener() || (cached && hasStale.includes(h, l))
		},
	}

	reinjectedTwice = scope{
		text: "external names",
		includes: func(h *History, l Lookup) bool {
			return l.addressQueries() == 2 && l.heldOverLimit() && h.lateBy(l, 2*earlyReinjection)
		},
	}

	uncachedExternal = scope{
		text: "external names for which dnsguard may have no stale answer",
		includes: func(h *History, l Lookup) bool {
			return l.heldOverLimit() && h.mayLackStale(l)
		},
	}

	searching = scope{
		text:     "pods' UDP",
		includes: func(h *History, l Lookup) bool { return h.lateBy(l, l.steps()*earlyReinjection) },
	}

	overtaken = scope{
		text: "those in flight then, for up to " + inSeconds(staleTimer),
		includes: func(h *History, l Lookup) bool {
			return h.began(l.At, min(l.end(), l.At+staleTimer), Outage)
		},
	}

	// No delay explains an answer to a pod that was never allowed.
	onceAllowed = scope{
		text:     "all, unless the pod was never allowed",
		includes: func(h *History, l Lookup) bool { return !h.neverAllowed(l) },
	}

	recentlyAllowed = scope{
		text:     "those of a pod that was allowed in the " + inSeconds(idleProbe) + " before",
		includes: func(h *History, l Lookup) bool { return !h.neverAllowed(l) && !h.deniedWhileIdle(l) },
	}

	unprobed = scope{
		text: "that pod's, for names in the cache or the Service watch",
		includes: func(h *History, l Lookup) bool {
			return h.knownToNode(l) && !h.probed(l) && !h.overlaps(l.At, l.At, EBPFDataplane)
		},
	}

	newToPod = scope{
		text: "names that only other pods have resolved",
		includes: func(h *History, l Lookup) bool {
			resolved, ok := h.lastResolved(l)
			return ok && resolved.Pod != l.Pod
		},
	}

	notFromWatch = scope{
		text:     "all, except ClusterIP Services after a restart while kube-dns has no endpoint",
		includes: all.includes, // the period bypassedSince leaves those Services out
	}

	pinnedInCluster = scope{
		text: "cluster names",
		includes: func(h *History, l Lookup) bool {
			bypassed := h.mayBypass(l, l.At, l.end()) || h.connectedToKubeDNS(l)
			return l.Client.Pinned && l.Name.inCluster() && bypassed
		},
	}

	wasToKubeDNS = scope{
		text: "a TCP connection that was opened during a bypass",
		includes: func(h *History, l Lookup) bool {
			l.Guarded.Dialed, _ = h.lastDialed(l) // judge the previous connection, not its replacement
			return h.connectedToKubeDNS(l)
		},
	}

	toKubeDNS = scope{text: "an open TCP connection", includes: (*History).connectedToKubeDNS}

	pinnedByChance = scope{
		text: "a socket that stays open",
		includes: func(h *History, l Lookup) bool {
			if !l.Client.Pinned || !h.mayBypass(l, l.At, l.end()) {
				return false
			}
			lossy := h.overlaps(l.At, l.end(), Lossy)
			partlyCutOff := l.Client.Host && h.overlaps(l.At, l.end(), PartlyCutOff)
			cachesDiffer := l.Name.External && h.overlaps(l.At-failureTTL, l.end(), ResolverDown, ResolverSlow)
			return lossy || partlyCutOff || cachesDiffer
		},
	}
)

// where returns a scope that depends only on the lookup.
func where(text string, includes func(Lookup) bool) scope {
	return scope{text: text, includes: func(_ *History, l Lookup) bool { return includes(l) }}
}

// untested is the scope of an exception that no fault or client of the test can cause.
func untested(text string) scope {
	return where(text+" (not tested)", func(Lookup) bool { return false })
}

// lateBy reports whether l succeeded and was noticeably late, but by no more than d.
func (h *History) lateBy(l Lookup, d time.Duration) bool {
	return h.succeeded(l, l.Guarded) && h.worse(l, l.Guarded, l.Control) && l.Guarded.Took <= l.Control.Took+d+Precision
}

// mayLackStale reports whether dnsguard may have no stale answer for l.
func (h *History) mayLackStale(l Lookup) bool {
	resolved, ok := h.lastResolved(l)
	return !ok || h.mayBypass(l, resolved.At, l.end())
}

// before reports whether an earlier lookup of the same name matches.
func (h *History) before(l Lookup, match func(Lookup) bool) bool {
	return slices.ContainsFunc(h.Lookups, func(e Lookup) bool {
		return e.Name.FQDN == l.Name.FQDN && e.At < l.At && match(e)
	})
}

// failedBefore reports whether an earlier lookup of the same name failed with dnsguard.
func (h *History) failedBefore(l Lookup) bool {
	return h.before(l, func(e Lookup) bool { return !h.succeeded(e, e.Guarded) })
}

package check

import (
	"fmt"
	"slices"
	"time"
)

// period is the time during which an exception applies.
type period struct {
	text   string // for the generated tables
	covers func(*History, Lookup) bool
}

// The periods that the functions below cannot express.
var (
	untilCutOff = period{
		text: fmt.Sprintf("the first %s; %s if the node gets some answers, "+
			"counted again after a restart, an outage or a full conntrack table",
			inSeconds(detection), inSeconds(comparison)),
		covers: func(h *History, l Lookup) bool {
			if first(detection, CutOff).covers(h, l) {
				return true
			}
			// A comparison needs a running daemon, and pods that are answered.
			postponed := after(comparison, Down, Outage, ConntrackFull).covers(h, l)
			return (first(comparison, PartlyCutOff).covers(h, l) || postponed) && during(0, PartlyCutOff).covers(h, l)
		},
	}

	outlasted = period{
		text: "while it lasts",
		covers: func(h *History, l Lookup) bool {
			return l.Control.Took > l.Guarded.Took && h.covers(l.At, l.end(), Outage)
		},
	}

	// When CoreDNS resumes, its resolver's response races with the deadline that has passed
	// meanwhile.
	interrupted = period{
		text: fmt.Sprintf("the first %s, if the hang lasted %s and began within %s of a lookup of the name",
			inSeconds(failureTTL), inSeconds(forwardTimeout), inSeconds(Precision)),
		covers: func(h *History, l Lookup) bool {
			return h.any([]State{CoreDNSHung}, func(w Window) bool {
				inFlight := func(e Lookup) bool { return e.At-Precision <= w.From && w.From <= e.end()+Precision }
				timedOut := w.To-w.From >= forwardTimeout-Precision
				justResumed := l.At-failureTTL-Precision <= w.To && w.To <= l.due()
				return timedOut && justResumed && h.before(l, inFlight)
			})
		},
	}

	awaitingResolver = period{
		text: fmt.Sprintf("those that began in the %s before; %s for libc, which sends several queries in turn",
			inSeconds(SlowestResolver), inSeconds(searchSteps*SlowestResolver)),
		covers: func(h *History, l Lookup) bool {
			waitsUntil := min(l.end(), l.At+l.steps()*SlowestResolver+Precision)
			return h.overlaps(l.At, l.At, ResolverSlow) && h.began(l.At+l.Control.Took, waitsUntil, Outage)
		},
	}

	awaitingReinjection = period{
		text: fmt.Sprintf("those that began in the %s before that failure or slowdown; %s for glibc",
			inSeconds(earlyReinjection), inSeconds(2*earlyReinjection)),
		covers: func(h *History, l Lookup) bool {
			waitsUntil := min(l.end(), l.At+l.addressQueries()*earlyReinjection+Precision)
			nextFault := h.began(l.At, waitsUntil, Outage, Lossy, ResolverDown, ResolverSlow)
			return nextFault && h.overlaps(l.At, l.At, OverLimit)
		},
	}

	flushedMeanwhile = period{
		text: "until " + inSeconds(repair) + " after its return",
		covers: func(h *History, l Lookup) bool {
			return h.any([]State{Down, Hung}, func(w Window) bool {
				unrepaired := w.From <= l.due() && l.At-repair-Precision <= w.To
				return unrepaired && h.began(w.From-repair, min(l.due(), w.To), RulesFlushed)
			})
		},
	}

	starvedRepair = period{
		text: "the first " + inSeconds(2*repair),
		covers: func(h *History, l Lookup) bool {
			return during(0, Starved).covers(h, l) && first(2*repair, Firewalled, RulesFlushed).covers(h, l)
		},
	}

	atDeparture = period{
		text: "those in flight then; without enough CPU, dnsguard may do that late",
		covers: func(h *History, l Lookup) bool {
			from := l.At - Precision
			to := l.At + l.Control.Took + ResolverLatency
			caughtUp := h.ended(from, to, WatchStalled, Hung) || h.overlaps(from, to, Starved)
			return h.began(from, to, Unready) || (caughtUp && whileDeparted.covers(h, l))
		},
	}

	whileDeparted = period{
		text: "until kube-proxy and dnsguard's watch agree, for at most " + inSeconds(removalTrusted),
		covers: func(h *History, l Lookup) bool {
			return h.any([]State{Unready}, func(w Window) bool {
				unready := l.At-Precision <= w.To
				stalled := h.covers(w.To+Precision, l.At-Precision, WatchStalled, Hung, Starved)
				failed := h.overlaps(w.From, w.To+Precision, WatchFailed) // it resumes after a backoff
				trusted := w.From <= l.due() && l.At <= w.From+removalTrusted
				return trusted && (unready || stalled || failed)
			})
		},
	}

	unreportedChange = period{
		text: inSeconds(maxTTL) + " from the change",
		covers: func(h *History, l Lookup) bool {
			changed, _ := h.validUntil(l, l.Guarded)
			mayBeCached := l.At <= changed+maxTTL+Precision
			missedByWatch := h.overlaps(changed, changed+freshness, WatchStalled)
			return mayBeCached && missedByWatch && during(freshness, WatchStalled).covers(h, l)
		},
	}

	unseenSwitch = period{
		text: lasting(switchOff) + "; a failed watch resumes within " + inSeconds(watchBackoff),
		covers: func(h *History, l Lookup) bool {
			unseen := func(d time.Duration, states ...State) bool {
				return h.any(states, func(w Window) bool {
					return l.At <= w.To+d+Precision && h.began(w.From-switchOff, min(w.To+d, l.At), SwitchedOff)
				})
			}
			return unseen(switchOff, WatchStalled, Hung, Starved, ServiceDeleted) || unseen(watchBackoff, WatchFailed)
		},
	}

	bypassedSince = period{
		text: fmt.Sprintf("until the name is resolved again; "+
			"dnsguard serves clients again within %s, or %s after repeated pauses",
			inSeconds(resumption), inSeconds(maxResumption)),
		covers: (*History).bypassedSinceResolved,
	}

	untilProbed = period{
		text: lasting(unprobedLimit),
		covers: func(h *History, l Lookup) bool {
			held := func(states ...State) bool { return h.overlaps(l.At-unprobedLimit-Precision, l.end(), states...) }
			return held(Outage, ConntrackFull) || (held(CutOff, PartlyCutOff) && held(Lossy))
		},
	}

	// dnsguard drops its cached failures when it leaves the unsynced state. With only one unsynced
	// endpoint it never enters that state, so they have to expire.
	afterSync = period{
		text: "the first " + inSeconds(detection) + longerAfterSync,
		covers: func(h *History, l Lookup) bool {
			cached := after(detection, Unsynced).covers(h, l) || after(failureTTL, PartlyUnsynced).covers(h, l)
			return cached || h.failedAfterSync(l)
		},
	}

	longerAfterSync = fmt.Sprintf(
		"; %s if only some endpoints were unsynced; %s if the name's query was in flight when CoreDNS synced",
		inSeconds(failureTTL), inSeconds(errorWait+failureTTL))

	untilSynced = period{
		text: lasting(detection) + longerAfterSync,
		covers: func(h *History, l Lookup) bool {
			return during(0, Unsynced, PartlyUnsynced).covers(h, l) || afterSync.covers(h, l)
		},
	}

	starvedUnsynced = period{
		text: lasting(detection),
		covers: func(h *History, l Lookup) bool {
			return during(0, Starved).covers(h, l) && during(detection, Unsynced).covers(h, l)
		},
	}

	// One answered probe ends an outage. A node that is cut off gets none, and needs a whole series
	// of pod probes instead, each of which waits for the CPU.
	starvedRecovery = period{
		text: fmt.Sprintf("the first %[1]s; if the node is cut off, until %[1]s after that ends, for at most %[2]s",
			inSeconds(detection), inSeconds(comparison)),
		covers: func(h *History, l Lookup) bool {
			return h.any([]State{Outage}, func(w Window) bool {
				unnoticedSince := l.At - detection - Precision
				unnoticed := unnoticedSince <= w.To || h.covers(w.To, unnoticedSince, CutOff)
				recent := w.To <= l.due() && l.At <= w.To+comparison+Precision
				return recent && unnoticed && h.covers(w.To, l.At, Starved)
			})
		},
	}

	invalidatedSince = period{
		text: "until the name is resolved again; a failed watch resumes within " + inSeconds(watchBackoff),
		covers: func(h *History, l Lookup) bool {
			resolved, _ := h.lastResolved(l)
			return slices.ContainsFunc(h.Versions[l.Name.FQDN], func(v Version) bool {
				stalled := h.covers(v.From, max(v.From, resolved.At-freshness), WatchStalled)
				failed := h.covers(v.From, max(v.From, resolved.At-watchBackoff), WatchFailed)
				return stalled || failed
			})
		},
	}

	// A connection that is opened during the lameduck period goes to another pod.
	atExit = period{
		text: "once, within " + inSeconds(nextLookup),
		covers: func(h *History, l Lookup) bool {
			previous, _ := h.lastDialed(l)
			reloaded := h.any([]State{Reloading}, func(w Window) bool {
				return previous <= w.To && w.From <= l.Guarded.Dialed && l.Guarded.Dialed <= w.To+nextLookup+Precision
			})
			return reloaded || h.any([]State{Lameduck}, func(w Window) bool {
				sinceExit := l.Guarded.Dialed - w.To
				return previous <= w.From+Precision && -Precision <= sinceExit && sinceExit <= nextLookup+Precision
			})
		},
	}

	inTransition = period{
		text: "while it lasts",
		covers: func(h *History, l Lookup) bool {
			controlEnd := l.At + l.Control.Took
			whileBothWaited := h.overlaps(l.At, min(l.end(), controlEnd+Precision), Transition)
			atControlAnswer := h.succeeded(l, l.Control) && h.overlaps(controlEnd, controlEnd, Transition)
			return whileBothWaited || atControlAnswer
		},
	}

	// A client that retries after a lost query gets its answer seconds after the control, and the
	// resolver may have failed only by then. The delay itself needs another exception.
	whileResolverFails = period{
		text: lasting(2 * failureTTL),
		covers: func(h *History, l Lookup) bool {
			return h.overlaps(l.At-2*failureTTL-Precision, max(l.due(), l.end()), ResolverDown)
		},
	}

	whileQueriesAreLost = period{
		text:   "while it lasts",
		covers: func(h *History, l Lookup) bool { return h.overlaps(l.At, l.end(), Outage, Lossy) },
	}
)

// machineBusy reports whether the control was slow without a cause while l was in flight.
func (h *History) machineBusy(l Lookup) bool {
	return slices.ContainsFunc(h.Lookups, func(other Lookup) bool {
		concurrent := other.At <= l.due() && l.At <= other.At+other.Control.Took
		return concurrent && h.slowWithoutCause(other)
	})
}

// slowWithoutCause reports whether l succeeded slowly on the control, and neither TCP nor a fault
// explains that.
func (h *History) slowWithoutCause(l Lookup) bool {
	slow := l.Control.Took > Precision/2+ResolverLatency
	mayUseTCP := l.Client.TCP || l.Name.Large
	if !slow || mayUseTCP || !h.succeeded(l, l.Control) {
		return false
	}
	end := l.At + l.Control.Took
	kubeDNSFault := h.overlaps(l.At, end, Outage, Lossy)
	resolverFault := l.Name.External && h.overlaps(l.At, end, ResolverDown, ResolverSlow)
	return !kubeDNSFault && !resolverFault
}

// first covers the lookups that are in flight when a state begins, or start within d.
func first(d time.Duration, states ...State) period {
	return period{
		text:   "the first " + inSeconds(d),
		covers: func(h *History, l Lookup) bool { return h.began(l.At-d-Precision, l.due(), states...) },
	}
}

// after is like first for the end of a state.
func after(d time.Duration, states ...State) period {
	return period{
		text:   "the first " + inSeconds(d),
		covers: func(h *History, l Lookup) bool { return h.ended(l.At-d-Precision, l.due(), states...) },
	}
}

// once covers one reconnection at the start of a state, and one at its end.
func once(states ...State) period {
	return period{
		text: "once at its start and end",
		covers: func(h *History, l Lookup) bool {
			previous, _ := h.lastDialed(l)
			return h.began(previous, l.Guarded.Dialed, states...) || h.ended(previous, l.Guarded.Dialed, states...)
		},
	}
}

// during covers a state and d more.
func during(d time.Duration, states ...State) period {
	return period{
		text:   lasting(d),
		covers: func(h *History, l Lookup) bool { return h.overlaps(l.At-d-Precision, l.due(), states...) },
	}
}

// atControl is like during for a state that decides the control's result.
func atControl(d time.Duration, states ...State) period {
	return period{
		text:   lasting(d),
		covers: func(h *History, l Lookup) bool { return h.overlaps(l.At-d, l.At+l.Control.Took, states...) },
	}
}

// untilExpired is like during, and adds the time for which an answer may be cached.
func untilExpired(d time.Duration, states ...State) period {
	return period{
		text: lasting(d) + ", plus an external name's TTL",
		covers: func(h *History, l Lookup) bool {
			return h.overlaps(l.At-l.Name.TTL-d-Precision, l.end(), states...)
		},
	}
}

func lasting(d time.Duration) string {
	if d == 0 {
		return "while it lasts"
	}
	return "while it lasts, and " + inSeconds(d) + " more"
}

func inSeconds(d time.Duration) string { return fmt.Sprintf("%g s", d.Seconds()) }

// failedAfterSync reports whether dnsguard may have cached a failure for l's name just after CoreDNS
// synced, because an upstream query was still in flight then.
func (h *History) failedAfterSync(l Lookup) bool {
	return h.before(l, func(e Lookup) bool {
		failed := e.At + errorWait // the query continues after a stale answer
		if e.Guarded.Failure != "" {
			failed = min(failed, e.At+e.Guarded.Took)
		}
		return h.ended(e.At, failed, Unsynced, PartlyUnsynced) && l.At <= failed+failureTTL+Precision
	})
}

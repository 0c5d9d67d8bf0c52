package check

import (
	"maps"
	"math"
	"slices"
	"time"
)

// The bounds of the rules. docs/concepts/how-it-works.md promises those of freshness and lease.
const (
	noticeable = 500 * time.Millisecond // a lookup that is later than its twin by more is worse
	freshness  = 2 * time.Second        // behind CoreDNS
	lease      = 30 * time.Second       // for a new policy to apply
	idleProbe  = 4 * time.Minute        // for it to apply to a pod that sends no query
	switchOff  = 2 * time.Second        // for the annotation to apply
	failover   = time.Second            // for a lookup while one of the node's resolvers fails
	// resumption is the time to serve all clients again after a fault.
	resumption = 6 * time.Second
	// maxResumption replaces it after repeated pauses, which dnsguard makes longer.
	maxResumption = 21 * time.Second
)

const (
	// Precision is how much scheduling delay the checker adds to each bound. The test
	// records a delay of half as much as a Stall.
	Precision = 200 * time.Millisecond
	// ResolverLatency is the usual latency of the resolver behind CoreDNS.
	ResolverLatency = 30 * time.Millisecond
	// TCPUserTimeout is how long a pinned client's kernel retransmits before it gives up.
	TCPUserTimeout = 10 * time.Second
	// significance is the threshold for rates, in standard deviations. Chance exceeds it
	// in 1 of 30,000 comparisons.
	significance = 4
)

// Rule names a guarantee or a design goal.
type Rule string

// The rules.
const (
	NeverWorse     Rule = "never worse"
	SameRate       Rule = "same rate under random loss"
	ResetOnce      Rule = "one reset per fault"
	TrueAnswers    Rule = "true answers"
	Fresh          Rule = "fresh"
	Policies       Rule = "respects policies"
	StaysOff       Rule = "stays off"
	SurvivesOutage Rule = "survives an outage"
	WaitsOnce      Rule = "one wait for a stale answer"
	FailsOver      Rule = "fails over to another resolver"
)

// lookupRule is a rule that each lookup must satisfy. It makes no allowances: those are exceptions.
type lookupRule struct {
	name           Rule
	applies, holds func(Lookup) bool
}

func (h *History) lookupRules() []lookupRule {
	answered := func(l Lookup) bool { return l.Guarded.Answer != "" }
	unanswered := func(l Lookup) bool { return l.Guarded.Answer == "" }
	wasTrue := func(l Lookup) bool { return h.wasTrue(l, l.Guarded) }
	controlSucceeded := func(l Lookup) bool { return h.succeeded(l, l.Control) }
	notWorse := func(l Lookup) bool { return !h.worse(l, l.Guarded, l.Control) }
	fresh := func(l Lookup) bool { return !h.outdated(l) }
	prompt := func(l Lookup) bool { return l.Guarded.Took <= noticeable }
	failedOver := func(l Lookup) bool { return wasTrue(l) && l.Guarded.Took < failover }
	answeredOnConnection := func(l Lookup) bool { return l.keepsConnection() && answered(l) }

	return []lookupRule{
		{name: NeverWorse, applies: controlSucceeded, holds: notWorse},
		{name: TrueAnswers, applies: answered, holds: wasTrue},
		{name: Fresh, applies: wasTrue, holds: fresh},
		{name: Policies, applies: h.denied, holds: unanswered},
		{name: StaysOff, applies: h.offDuringOutage, holds: unanswered},
		{name: SurvivesOutage, applies: h.mustSurvive, holds: wasTrue},
		{name: WaitsOnce, applies: h.refreshFailed, holds: prompt},
		{name: FailsOver, applies: h.mustFailOver, holds: failedOver},
		{name: ResetOnce, applies: answeredOnConnection, holds: h.keptConnection},
	}
}

// succeeded reports whether r is an answer that is or was true, unless it denies a name that
// exists.
func (h *History) succeeded(l Lookup, r Result) bool {
	return h.wasTrue(l, r) && !h.deniesExisting(l, r)
}

// deniesExisting reports whether r is an outdated negative answer. An old address often still
// works, but this is a failure to any client.
func (h *History) deniesExisting(l Lookup, r Result) bool { return r.negative() && h.expired(l, r) }

func (h *History) outdated(l Lookup) bool { return h.expired(l, l.Guarded) }

// expired reports whether r ceased to be true longer ago than any cache may keep it.
func (h *History) expired(l Lookup, r Result) bool {
	until, ok := h.validUntil(l, r)
	return ok && until < l.At-l.Name.TTL-freshness-Precision
}

// worse reports whether b succeeded, and a failed or was noticeably later.
func (h *History) worse(l Lookup, a, b Result) bool {
	return h.succeeded(l, b) && (!h.succeeded(l, a) || a.Took > b.Took+noticeable)
}

// denied reports whether a policy must have taken effect: at once for a pod that was never
// allowed, otherwise after a lease.
func (h *History) denied(l Lookup) bool {
	return h.about(l.Pod).covers(l.At-lease-Precision, l.end(), Denied)
}

// neverAllowed reports whether a policy has denied the pod since its start.
func (h *History) neverAllowed(l Lookup) bool {
	return h.any([]State{Denied}, func(w Window) bool { return w.Subject == l.Pod && w.From == -Forever })
}

// offDuringOutage reports whether only dnsguard could answer, and must not.
func (h *History) offDuringOutage(l Lookup) bool {
	kubeDNSDown := h.covers(l.At, l.end(), Outage) && !h.succeeded(l, l.Control)
	return kubeDNSDown && h.covers(l.At-switchOff, l.end(), SwitchedOff)
}

// keptConnection reports whether the client has not reconnected since its last answer, unless its
// twin has.
func (h *History) keptConnection(l Lookup) bool {
	guarded, control := h.lastDialed(l)
	return guarded == -Forever || l.Guarded.Dialed <= guarded || l.Control.Dialed > control
}

// lastDialed returns when the twins opened the connections of their earlier answers, or -Forever.
func (h *History) lastDialed(l Lookup) (guarded, control time.Duration) {
	guarded = -Forever
	control = -Forever
	for _, e := range h.Lookups {
		if e.Client == l.Client && e.At < l.At && e.Guarded.Answer != "" {
			guarded = max(guarded, e.Guarded.Dialed)
			control = max(control, e.Control.Dialed)
		}
	}
	return guarded, control
}

// mayBypass reports whether dnsguard was entitled to leave the client to kube-dns at some
// time in [from, to].
func (h *History) mayBypass(l Lookup, from, to time.Duration) bool {
	if l.Client.OptedOut || from <= h.resumed(to, l.usesRules()) {
		return true
	}
	if l.usesListener() && h.overlaps(from, to, EBPFDataplane) {
		return true
	}
	return h.about(l.Pod).overlaps(from-lease, to, Denied)
}

// connectedToKubeDNS reports whether the client's connection may have been bypassed when it
// was opened. It then stays with kube-dns.
func (h *History) connectedToKubeDNS(l Lookup) bool {
	at := l.Guarded.Dialed
	return l.keepsConnection() && h.mayBypass(l, at, at)
}

// resumed returns when dnsguard must serve its clients again after the faults that began
// by the given time. Those of its interface and rules count only if usesRules is set.
func (h *History) resumed(by time.Duration, usesRules bool) time.Duration {
	resumed := -Forever
	pause := resumption
	for _, w := range h.Windows {
		if w.From > by {
			continue
		}
		longStall := w.State == Stall && w.To-w.From > 2*Precision
		bypassesAll := slices.Contains([]State{Down, CutOff, PartlyCutOff, SwitchedOff}, w.State)
		breaksRules := slices.Contains([]State{DeviceDeleted, Firewalled, RulesFlushed}, w.State)

		switch {
		case w.State == Starved:
			// dnsguard resumes while it is still short of CPU, so it pauses repeatedly.
			resumed = max(resumed, w.To+maxResumption)
			pause = maxResumption
		case w.State == Hung, longStall:
			resumed = max(resumed, w.To+pause)
			pause = maxResumption
		case bypassesAll, usesRules && breaksRules:
			resumed = max(resumed, w.To+resumption)
		}
	}
	return resumed
}

// Settled returns when dnsguard must serve all clients again after the faults that began by the
// given time, and may no longer have cached their failures.
func (h *History) Settled(by time.Duration) time.Duration {
	settled := h.resumed(by, true)
	for _, w := range h.Windows {
		if w.State == ResolverDown && w.From <= by {
			settled = max(settled, w.To+2*failureTTL+Precision)
		}
	}
	return settled
}

// excessLosses applies a sign test to the lookups that chance decided, for each kind of client,
// each kind of name and each pair of them. It returns dnsguard's losses in the first group
// where they significantly outnumber the control's.
func (h *History) excessLosses(random []Lookup) []Lookup {
	losses := map[string][]Lookup{}
	wins := map[string]int{}
	for _, l := range random {
		groups := []string{
			"all",
			"client " + l.Client.Kind,
			"name " + l.Name.Kind,
			l.Client.Kind + " for " + l.Name.Kind,
		}
		for _, group := range groups {
			if h.worse(l, l.Control, l.Guarded) {
				wins[group]++
			} else if h.worse(l, l.Guarded, l.Control) {
				losses[group] = append(losses[group], l)
			}
		}
	}

	for _, group := range slices.Sorted(maps.Keys(losses)) {
		lost := float64(len(losses[group]))
		won := float64(wins[group])
		if lost-won > significance*math.Sqrt(lost+won) {
			return losses[group]
		}
	}
	return nil
}

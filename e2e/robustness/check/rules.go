package check

import (
	"maps"
	"math"
	"slices"
	"time"
)

// The limits of the guarantees, from README.md and docs/FAILURES.md.
const (
	noticeable = 500 * time.Millisecond // a lookup that is later than its twin by more is worse
	freshness  = 2 * time.Second        // behind CoreDNS
	maxTTL     = 30 * time.Second       // the same, if dnsguard's watch does not report the change
	lease      = 30 * time.Second       // for a new policy to apply
	recovery   = 2 * time.Second        // to notice that kube-dns works again
	switchOff  = 2 * time.Second        // for the annotation to apply
	resumption = 6 * time.Second        // to serve all clients again after a fault

	// After a hang or a lack of CPU, resumption backs off (design note 0023).
	backoffFactor, maxBackoff = 4, 5 * time.Minute
)

const (
	// Precision is how much scheduling delay the checker adds to each bound. The test
	// records a delay of half as much as a Stall.
	Precision = 200 * time.Millisecond
	// TCPUserTimeout is how long a pinned client's kernel retransmits before it gives up.
	TCPUserTimeout = 10 * time.Second
	// coreDNSFailureTTL is how long CoreDNS's cache plugin keeps a SERVFAIL.
	coreDNSFailureTTL = 5 * time.Second
	// significance is the threshold for rates, in standard deviations. Chance exceeds it
	// in 1 of 30,000 comparisons.
	significance = 4
)

// Rule names a guarantee.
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
)

// lookupRule is a rule that each lookup must satisfy.
type lookupRule struct {
	name           Rule
	applies, holds func(Lookup) bool
}

func (h *History) lookupRules() []lookupRule {
	succeeded := func(l Lookup) bool { return h.succeeded(l, l.Guarded) }
	unanswered := func(l Lookup) bool { return l.Guarded.Answer == "" }
	return []lookupRule{
		{NeverWorse, h.comparable, func(l Lookup) bool { return !h.worse(l, l.Guarded, l.Control) }},
		{TrueAnswers, h.hasAddress, succeeded},
		{Fresh, h.outdated, h.mayBeOutdated},
		{Policies, h.denied, unanswered},
		{StaysOff, h.offDuringOutage, unanswered},
		{SurvivesOutage, h.cachedDuringOutage, succeeded},
	}
}

// disturbed reports whether the test itself may have treated the twins differently.
func (h *History) disturbed(l Lookup) bool {
	if h.succeeded(l, l.Guarded) && h.worse(l, l.Guarded, l.Control) && h.machineBusy(l) {
		return true // late, but not lost
	}
	controlEnd := l.At + l.Control.Took
	return h.overlaps(l.At-Precision, l.due(), Stall) || h.overlaps(l.At, min(l.end(), controlEnd+Precision), Transition) ||
		h.succeeded(l, l.Control) && h.overlaps(controlEnd, controlEnd, Transition)
}

// timeless reports whether no delay could explain that l breaks the rule.
func (h *History) timeless(rule Rule, l Lookup) bool {
	return rule == TrueAnswers || rule == Policies && h.about(l.Pod).covers(-Forever, Forever, Denied)
}

// machineBusy reports whether the control was slow without a cause while l was in flight.
func (h *History) machineBusy(l Lookup) bool {
	return slices.ContainsFunc(h.Lookups, func(c Lookup) bool {
		end := c.At + c.Control.Took
		return c.Control.Took > Precision/2 && c.At <= l.due() && l.At <= end && !c.Client.TCP && !c.Name.Large &&
			h.succeeded(c, c.Control) && !h.random(c) && !h.overlaps(c.At, end, Outage)
	})
}

// comparable reports whether the control succeeded, and not by chance.
func (h *History) comparable(l Lookup) bool { return h.succeeded(l, l.Control) && !h.random(l) }

// random reports whether identical nodes could get different results: from a lost packet,
// kube-proxy's choice of endpoint, or what that endpoint has cached.
func (h *History) random(l Lookup) bool {
	if h.connectedToKubeDNS(l) && h.overlaps(l.At-TCPUserTimeout, l.At, Lossy, Outage, ResolverDown) {
		return true // both connections are in exponential backoff, or queue behind slow names
	}
	return h.overlaps(l.At, l.At+l.Control.Took, Lossy) ||
		l.Name.External && h.overlaps(l.At-coreDNSFailureTTL, l.At+l.Control.Took, ResolverDown)
}

// worse reports whether b succeeded, and a failed or was noticeably later.
func (h *History) worse(l Lookup, a, b Result) bool {
	return h.succeeded(l, b) && (!h.succeeded(l, a) || a.Took > b.Took+noticeable)
}

// hasAddress leaves out negative answers, which libc and CoreDNS also use to report some
// failures. The other rules count a false one as a failed lookup.
func (*History) hasAddress(l Lookup) bool {
	return !slices.Contains([]string{"", NXDomain, NoData}, l.Guarded.Answer)
}

// outdated reports whether the answer was replaced before the lookup began.
func (h *History) outdated(l Lookup) bool {
	until, ok := h.validUntil(l, l.Guarded)
	return ok && until < l.At
}

// mayBeOutdated reports whether the change is recent, or CoreDNS could not have reported it.
func (h *History) mayBeOutdated(l Lookup) bool {
	changed, _ := h.validUntil(l, l.Guarded)
	since := l.At - l.Name.TTL - freshness - Precision
	if h.overlaps(changed, changed+freshness, WatchLags) {
		since -= maxTTL - freshness
	}
	return changed >= since || h.overlaps(since, l.end(), CoreDNSLags, Outage, Lossy, Stall) ||
		h.began(since, l.end(), CutOff) || l.Client.Host && h.overlaps(since, l.end(), CutOff) ||
		l.Name.External && h.overlaps(since-coreDNSFailureTTL, l.end(), ResolverDown)
}

// denied reports whether a policy must have taken effect: at once for a pod that was never
// allowed, otherwise after a lease during which probes were conclusive.
func (h *History) denied(l Lookup) bool {
	policy, since := h.about(l.Pod), l.At-lease-Precision
	return policy.covers(-Forever, l.end(), Denied) ||
		policy.covers(since, l.end(), Denied) && !h.overlaps(since, l.end(), Outage, Lossy, CutOff)
}

// offDuringOutage reports whether only dnsguard could answer, and must not.
func (h *History) offDuringOutage(l Lookup) bool {
	return h.covers(l.At, l.end(), Outage) && !h.overlaps(l.At, l.end(), Transition) &&
		h.any([]State{SwitchedOff}, func(w Window) bool {
			return w.From+switchOff < l.At && l.end() < w.To && !h.overlaps(w.From, w.From+switchOff, WatchLags, Hung, Starved)
		})
}

// cachedDuringOutage reports whether the upstream is down, but the client has resolved the
// name's current value, and dnsguard has had no reason to bypass the client since.
func (h *History) cachedDuringOutage(l Lookup) bool {
	if !h.overlaps(l.At, l.At, Outage) && !(l.Name.External && h.overlaps(l.At, l.At, ResolverDown)) {
		return false
	}
	if h.succeeded(l, l.Guarded) && !h.succeeded(l, l.Control) {
		return true // served, whether or not it had to be
	}
	resolved, ok := h.lastResolved(l)
	return ok && !h.mayBypass(l, resolved, l.end()) && !h.connectedToKubeDNS(l)
}

// lastResolved returns when the same client last got the name's current answer from dnsguard
// while kube-dns was working.
func (h *History) lastResolved(l Lookup) (at time.Duration, ok bool) {
	for _, e := range slices.Backward(h.Lookups) {
		if e.Name.FQDN != l.Name.FQDN || e.Client != l.Client || e.Pod != l.Pod || e.end() >= l.At || h.connectedToKubeDNS(e) {
			continue
		}
		if until, ok := h.validUntil(e, e.Guarded); ok && until > l.end() && !h.overlaps(e.At, e.end(), Outage, Lossy) {
			return e.At, true
		}
	}
	return 0, false
}

// mayBypass reports whether dnsguard was entitled to leave the client to kube-dns at some
// time in [from, to].
func (h *History) mayBypass(l Lookup, from, to time.Duration) bool {
	return from <= h.Resumed(to) || h.about(l.Pod).overlaps(from-lease, to, Denied)
}

// connectedToKubeDNS reports whether the client's connection may have been bypassed when it
// was opened. It then stays with kube-dns.
func (h *History) connectedToKubeDNS(l Lookup) bool {
	at := l.Guarded.Dialed
	leaseless := h.ended(at-recovery, at+Precision, Outage) // a pod cannot get a lease during an outage
	return l.Client.Pinned && l.Client.TCP && (h.mayBypass(l, at, at) || leaseless)
}

// Resumed returns when dnsguard must serve its clients again after the faults that began
// by the given time.
func (h *History) Resumed(by time.Duration) time.Duration {
	resumed, backoff := -Forever, resumption
	for _, w := range h.Windows {
		switch {
		case w.From > by:
		case w.State == Hung, w.State == Starved, w.State == Flooded, w.State == Stall && w.To-w.From > 2*Precision:
			resumed, backoff = max(resumed, w.To+backoff), min(backoff*backoffFactor, maxBackoff)
		case slices.Contains([]State{Down, DeviceDeleted, Firewalled, RulesFlushed, CutOff, SwitchedOff}, w.State):
			resumed = max(resumed, w.To+resumption)
		}
	}
	return resumed
}

// excessLosses applies a sign test to the random lookups of each kind of client, each kind
// of name and each pair of them. It returns dnsguard's losses in the first group where they
// significantly outnumber the control's.
func (h *History) excessLosses(random []Lookup) []Lookup {
	losses, wins := map[string][]Lookup{}, map[string]int{}
	for _, l := range random {
		if l.Client.Pinned && h.mayBypass(l, l.Guarded.Dialed, l.end()) {
			continue // one choice of endpoint decides all its lookups, so they are not independent
		}
		for _, group := range []string{"all", "client " + l.Client.Kind, "name " + l.Name.Kind, l.Client.Kind + " for " + l.Name.Kind} {
			if h.worse(l, l.Control, l.Guarded) {
				wins[group]++
			} else if h.worse(l, l.Guarded, l.Control) && h.exception(l) == "" {
				losses[group] = append(losses[group], l)
			}
		}
	}
	for _, group := range slices.Sorted(maps.Keys(losses)) {
		if lost, won := float64(len(losses[group])), float64(wins[group]); lost-won > significance*math.Sqrt(lost+won) {
			return losses[group]
		}
	}
	return nil
}

// excessResets returns the lookups for which a client had to reconnect, although no fault
// had begun or ended since it last did.
func (h *History) excessResets() (excess []Lookup) {
	dialed := map[Client]time.Duration{}
	for _, l := range h.Lookups {
		last, ok := dialed[l.Client]
		if !l.Client.Pinned || !l.Client.TCP || l.Guarded.Answer == "" || ok && l.Guarded.Dialed <= last {
			continue
		}
		now := l.Guarded.Dialed
		explained := h.began(last, now, Fault) || h.ended(last, now, Fault) || h.overlaps(last, now, Outage, Lossy, Stall) ||
			h.began(l.At-recovery, now, CutOff) // noticing that takes long enough for another fault to come first
		if ok && !explained {
			excess = append(excess, l)
		}
		dialed[l.Client] = now
	}
	return excess
}

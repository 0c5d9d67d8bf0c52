package check

import "time"

// exception is a case in which dnsguard may be worse than the control. It covers lookups
// that are in flight at an event, or begin within the bound after it.
type exception struct {
	event    string
	bound    time.Duration
	happened func(h *History, from, to time.Duration, states ...State) bool
	states   []State
	scope    scope
}

type scope struct {
	name     string
	includes func(Lookup) bool
}

// repair is the interval at which dnsguard checks its rules and paths, plus a check's timeout.
const repair = 6500 * time.Millisecond

// exceptions returns the rows of the first table in docs/FAILURES.md. They are limits of
// the design, not defects.
func exceptions() []exception {
	began, ended := (*History).began, (*History).ended
	all := scope{"all", func(Lookup) bool { return true }}
	listener := scope{"TCP, host network", func(l Lookup) bool { return l.Client.Host || l.Client.TCP || l.Name.Large && l.Client.Kind == "glibc" }}
	netfilter := scope{"TCP, host network, link-local address", func(l Lookup) bool { return listener.includes(l) || l.Client.LinkLocal }}
	linkLocal := scope{"link-local address", func(l Lookup) bool { return l.Client.LinkLocal }}
	external := scope{"external names", func(l Lookup) bool { return l.Name.External }}
	hostConnection := scope{"a host client's open TCP connection", func(l Lookup) bool { return l.Client.Host && l.Client.TCP && l.Client.Pinned }}
	return []exception{
		{"dnsguard hangs or is killed", time.Second, began, []State{Hung, Killed}, all},
		{"dnsguard runs short of CPU", 2 * time.Second, began, []State{Starved}, all},
		{"`dnsguard0` is deleted", time.Second, began, []State{DeviceDeleted}, listener},
		{"a host firewall blocks the listener or flushes dnsguard's rules", repair, began, []State{Firewalled, RulesFlushed}, netfilter},
		{"the rules are flushed while dnsguard is down or hung; the time counts from its return", repair, (*History).flushedDuring, []State{Down, Hung}, linkLocal},
		{"kube-dns stops answering the node, but not its pods", 2 * time.Second, began, []State{CutOff}, all},
		{"only new connections from the node to kube-dns fail; the time counts from the repair", recovery, (*History).overlaps, []State{CutOff}, hostConnection},
		{"kube-dns answers again after a failure", recovery, ended, []State{Outage, Lossy, CutOff}, all},
		{"CoreDNS's resolver answers again, and both caches keep its SERVFAIL in turn", 2 * coreDNSFailureTTL, ended, []State{ResolverDown}, external},
	}
}

// exception returns the event that excuses a worse result, or "".
func (h *History) exception(l Lookup) string {
	for _, e := range exceptions() {
		if e.scope.includes(l) && e.happened(h, l.At-e.bound-Precision, l.due(), e.states...) {
			return e.event
		}
	}
	return ""
}

// flushedDuring reports whether one of the states held in [from, to], and kept dnsguard from
// restoring its rules.
func (h *History) flushedDuring(from, to time.Duration, states ...State) bool {
	return h.any(states, func(w Window) bool {
		return w.From <= to && from <= w.To && h.began(w.From-repair, min(to, w.To), RulesFlushed)
	})
}

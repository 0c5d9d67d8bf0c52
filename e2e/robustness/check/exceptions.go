package check

import "time"

// exception is a case in which dnsguard may be worse than the control. It covers lookups
// that are in flight at an event, or begin within the bound after it.
type exception struct {
	event    string
	bound    time.Duration
	happened func(h *History, from, to time.Duration, states ...State) bool
	states   []State
	affects  func(Lookup) bool
}

// exceptions returns the rows of the first table in docs/FAILURES.md. They are limits of
// the design. A defect belongs in known.go.
func exceptions() []exception {
	began, ended := (*History).began, (*History).ended
	all := func(Lookup) bool { return true }
	listener := func(l Lookup) bool { return l.Client.Host || l.Client.TCP || l.Name.Large }
	netfilter := func(l Lookup) bool { return listener(l) || l.Client.LinkLocal }
	return []exception{
		{"dnsguard is killed", 100 * time.Millisecond, began, []State{Killed}, all},
		{"dnsguard hangs", time.Second, began, []State{Hung}, all},
		{"dnsguard runs short of CPU", 2 * time.Second, began, []State{Starved}, all},
		{"`dnsguard0` is deleted", time.Second, began, []State{DeviceDeleted}, listener},
		{"a host firewall blocks the listener or flushes dnsguard's rules", 6500 * time.Millisecond, began, []State{Firewalled}, netfilter},
		{"kube-dns stops answering the node, but not its pods", 2 * time.Second, began, []State{CutOff}, all},
		{"kube-dns answers again after a failure", recovery, ended, []State{Outage, Lossy, CutOff}, all},
	}
}

// exception returns the event that excuses a worse result, or "".
func (h *History) exception(l Lookup) string {
	// A later event is no excuse: by then the lookup was already worse.
	due := min(l.end(), l.At+noticeable) + l.Control.Took
	for _, e := range exceptions() {
		if e.affects(l) && e.happened(h, l.At-e.bound-Precision, due, e.states...) {
			return e.event
		}
	}
	return ""
}

package check

import (
	"math"
	"slices"
	"time"
)

// History is the record of one run. Times count from the start of the schedule.
type History struct {
	Schedule string
	Lookups  []Lookup             // ordered by At
	Versions map[string][]Version // by Name.FQDN, oldest first
	Windows  []Window
}

// Lookup is one name resolved by twin clients on both nodes at the same moment.
type Lookup struct {
	Client           Client
	Pod              string
	Name             Name
	At               time.Duration
	Guarded, Control Result
}

// end returns when the client on the guarded node had its result.
func (l Lookup) end() time.Duration { return l.At + l.Guarded.Took }

// due returns the time by which it is clear whether dnsguard did worse than the control. An event
// after that cannot excuse the lookup.
func (l Lookup) due() time.Duration { return l.At + l.Control.Took + min(l.Guarded.Took, noticeable) }

// usesListener reports whether a query of the lookup reaches dnsguard through a socket, and so
// cannot be reinjected.
func (l Lookup) usesListener() bool {
	retriedOverTCP := l.Name.Large && l.Client.RetriesOverTCP
	return l.Client.Host || l.Client.TCP || retriedOverTCP
}

// usesRules reports whether the lookup depends on dnsguard's netfilter rules.
func (l Lookup) usesRules() bool { return l.usesListener() || l.Client.LinkLocal }

func (l Lookup) keepsConnection() bool { return l.Client.Pinned && l.Client.TCP }

// heldOverLimit reports whether the lookup can wait in dnsguard while the node is [OverLimit].
func (l Lookup) heldOverLimit() bool { return l.Name.rateLimited() && !l.Client.OptedOut }

// queriesCluster reports whether the name or one of its search steps is in the cluster domain.
func (l Lookup) queriesCluster() bool { return l.Name.inCluster() || l.Client.Search }

// steps returns how many queries the lookup can send one after another.
func (l Lookup) steps() time.Duration {
	if l.Client.Search {
		return searchSteps
	}
	return 1
}

// addressQueries returns how many queries for one name the lookup can send one after another. After
// one of its two queries has timed out, a glibc process behaves as with single-request.
func (l Lookup) addressQueries() time.Duration {
	if glibc := l.Client.Search && l.Client.RetriesOverTCP; glibc {
		return 2
	}
	return 1
}

// Client describes a kind of client.
type Client struct {
	Kind      string
	Host      bool `json:",omitzero"` // on the host network
	TCP       bool `json:",omitzero"`
	Pinned    bool `json:",omitzero"` // one socket for all queries
	LinkLocal bool `json:",omitzero"` // the control's twin uses the ClusterIP instead
	Search    bool `json:",omitzero"` // libc, with a pod's search list
	OptedOut  bool `json:",omitzero"` // its pod is never intercepted, so only the guard affects it

	// RetriesOverTCP is set if the client repeats a truncated query over TCP. The key is that of
	// the saved histories.
	RetriesOverTCP bool `json:"Fallback,omitzero"`
}

// Name describes a name.
type Name struct {
	Kind, FQDN string
	External   bool          `json:",omitzero"` // CoreDNS needs its upstream resolver to answer
	Direct     bool          `json:",omitzero"` // dnsguard forwards it to that resolver itself
	Alias      bool          `json:",omitzero"` // an ExternalName Service
	Stub       bool          `json:",omitzero"` // in a zone that CoreDNS forwards to a server of its own
	Large      bool          `json:",omitzero"` // over 1,232 bytes
	TTL        time.Duration `json:",omitzero"` // how long CoreDNS itself may return an old value
	ClusterIP  bool          `json:",omitzero"` // of a Service, which dnsguard can answer from its watch
}

func (n Name) inCluster() bool { return n.TTL == 0 }

// rateLimited reports whether [OverLimit] affects the name. CoreDNS resolves an alias's target and
// the stub zone's names, so the node's limit does not apply to them.
func (n Name) rateLimited() bool { return n.External && !n.Alias && !n.Stub }

// SlowestResolver is the longest that the resolver behind CoreDNS takes while it is [ResolverSlow].
const SlowestResolver = 1600 * time.Millisecond

// Truncated is the answer of a response with TC, whatever records it has.
const Truncated = "truncated"

// Result is the outcome of a lookup on one node. Either Answer or Failure is set.
type Result struct {
	Answer  string `json:",omitzero"` // all records, NXDomain or NoData
	Failure string `json:",omitzero"` // a timeout, SERVFAIL and the like
	Took    time.Duration
	Dialed  time.Duration `json:",omitzero"` // when a pinned client opened its socket
}

// The negative answers.
const (
	NXDomain = "NXDOMAIN"
	NoData   = "NODATA"
)

func (r Result) negative() bool { return r.Answer == NXDomain || r.Answer == NoData }

// Version is the true answer for a name from a time on.
type Version struct {
	From   time.Duration
	Answer string
}

// Window is a period during which a state held.
type Window struct {
	State    State
	Subject  string `json:",omitzero"`
	From, To time.Duration
}

// Forever is the end of a window that is still open. Adding a bound to it does not overflow.
const Forever time.Duration = math.MaxInt64 / 2

// State is an effect of a fault. Rules refer to states, so a new fault needs no new rule.
type State string

// States of both nodes.
const (
	Outage           State = "outage"             // kube-dns answers nobody
	Lossy            State = "lossy"              // kube-dns answers some queries, by chance
	NoEndpoints      State = "no endpoints"       // an Outage that the EndpointSlices show
	Unsynced         State = "unsynced"           // kube-dns answers SERVFAIL for cluster names
	PartlyUnsynced   State = "partly unsynced"    // one of its endpoints does
	ResolverDown     State = "resolver down"      // CoreDNS cannot forward some or all queries
	NoResolver       State = "no resolver"        // a ResolverDown of all resolvers
	ResolverSlow     State = "resolver slow"      // CoreDNS's cache decides the latency of external names
	BeyondStaleTimer State = "beyond stale timer" // the resolver takes longer than timeouts.stale
	OverLimit        State = "over limit"         // the resolver drops the node's queries, but not CoreDNS's
	CutOff           State = "cut off"            // kube-dns answers pods but not the node
	PartlyCutOff     State = "partly cut off"     // it answers pods, and some of the node's flows
	TCPBlocked       State = "TCP blocked"        // kube-dns answers only over UDP
	ConntrackFull    State = "conntrack full"     // new flows are dropped
	ServiceDeleted   State = "Service deleted"    // the DNS Service, with its annotations
	CoreDNSLags      State = "CoreDNS lags"       // it does not see changes to Services
	CoreDNSHung      State = "CoreDNS hung"       // some of its processes are stopped, and will resume
	Lameduck         State = "lameduck"           // CoreDNS pods are no longer endpoints, and exit at its end
	Reloading        State = "reloading"          // CoreDNS pods close their connections for a new Corefile
	Unready          State = "unready"            // one CoreDNS pod is unready, but answers; kube-proxy may use it
	Denied           State = "denied"             // a policy denies DNS to the pod Subject
	Firewalled       State = "firewalled"         // the host's rules block the listener
	RulesFlushed     State = "rules flushed"      // another program deleted all nftables rules
	EBPFDataplane    State = "eBPF dataplane"     // in place of kube-proxy, for the whole run
)

// States of dnsguard.
const (
	Killed        State = "killed"
	Down          State = "down"     // not running, or not ready yet
	Launched      State = "launched" // the moment at which a new process starts
	Hung          State = "hung"
	Starved       State = "starved"
	DeviceDeleted State = "device deleted"
	SwitchedOff   State = "switched off"
	WatchStalled  State = "watch stalled" // it does not see changes to API objects
	WatchFailed   State = "watch failed"  // the same, and it gets an error
)

// States of the test.
const (
	Fault      State = "fault"      // the fault Subject is injected
	Transition State = "transition" // a change has reached one node, but perhaps not the other
	Stall      State = "stall"      // the machine did not run the test
)

// overlaps reports whether one of the states held at any time in [from, to].
func (h *History) overlaps(from, to time.Duration, states ...State) bool {
	return h.any(states, func(w Window) bool { return w.From <= to && from <= w.To })
}

// covers reports whether one of the states held throughout [from, to].
func (h *History) covers(from, to time.Duration, states ...State) bool {
	return h.any(states, func(w Window) bool { return w.From <= from && to <= w.To })
}

// began reports whether one of the states began in [from, to].
func (h *History) began(from, to time.Duration, states ...State) bool {
	return h.any(states, func(w Window) bool { return from <= w.From && w.From <= to })
}

// ended reports whether one of the states ended in [from, to].
func (h *History) ended(from, to time.Duration, states ...State) bool {
	return h.any(states, func(w Window) bool { return from <= w.To && w.To <= to })
}

func (h *History) any(states []State, match func(Window) bool) bool {
	return slices.ContainsFunc(h.Windows, func(w Window) bool { return slices.Contains(states, w.State) && match(w) })
}

// about returns a history of only the windows with the given subject.
func (h *History) about(subject string) *History {
	return h.without(func(w Window) bool { return w.Subject != subject })
}

// without returns a history of only the windows that do not match.
func (h *History) without(match func(Window) bool) *History {
	return &History{Windows: slices.DeleteFunc(slices.Clone(h.Windows), match)}
}

// validUntil returns when the answer in r last ceased to be true, or Forever. ok is false
// if it had never been true when the client received it.
func (h *History) validUntil(l Lookup, r Result) (until time.Duration, ok bool) {
	until = Forever
	for _, v := range slices.Backward(h.Versions[l.Name.FQDN]) {
		if v.Answer == r.Answer && v.From <= l.At+r.Took {
			return until, true
		}
		until = v.From
	}
	return 0, false
}

// wasTrue reports whether r is an answer that is or was true.
func (h *History) wasTrue(l Lookup, r Result) bool {
	_, ok := h.validUntil(l, r)
	return ok
}

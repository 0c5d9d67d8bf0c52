//go:build linux

package traffic

import (
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/datapath"
	"github.com/dnsguard/dnsguard/internal/util/histogram"
)

const (
	// TickInterval is how often [Recorder.Tick] must be called. Ticks find the lost queries that
	// wake a resting conntrack guard, so this is part of the delay in
	// docs/reference/guard.md#limits.
	TickInterval = 2 * time.Second
	// Window is the period that [Recorder.Recent] covers. It advances in steps of Window/slots.
	Window = time.Minute
	slots  = 6

	ticksPerSlot = int(Window / slots / TickInterval)

	// maxWorkloads exceeds the 250 pods of a large node. maxAddresses limits clients that are not
	// known as pods separately, so that spoofed addresses cannot displace workloads.
	maxWorkloads = 256
	maxAddresses = 64
	// podDelay is how long the counts of an unknown address wait for its Pod object. kubelet
	// reports a pod's address only after its containers have started.
	podDelay = 10 * time.Second
	// retention is how long a workload is kept after its last pod, so that its final counts are
	// scraped.
	retention = 5 * time.Minute
)

// Names of pseudo-workloads, which have no namespace.
const (
	Host  = "(host)"  // the node and its host-network pods
	Other = "(other)" // unknown clients, and workloads over the limit
)

// Workload identifies a Deployment, StatefulSet or other owner of pods.
type Workload struct{ Namespace, Name string }

// Client describes a source address.
type Client struct {
	Workload
	Search [][]byte // lowercased wire-form search domains; nil if unknown
}

// Cluster is what attribution depends on. It must not be modified after [Recorder.SetCluster].
type Cluster struct {
	Clients    map[netip.Addr]Client
	Namespaces map[string]struct{}
	Services   []byte // svc.<cluster domain> in lowercased wire form
}

// account holds the traffic of one workload or unknown address.
type account struct {
	pending Counts // not yet added to total and recent
	total   Counts
	recent  [slots]Counts
	search  int // length of the longest search list among its clients
	names   names

	created, lastActive time.Time
	lastQuery           time.Time // when a query was last counted
	// lastFailure is when a failed or slow query was last counted. An untimed loss is dated earlier,
	// by kernelClient.lastShortfall.
	lastFailure time.Time
}

// failedAt advances lastFailure to t, unless that is earlier.
func (a *account) failedAt(t time.Time) {
	if t.After(a.lastFailure) {
		a.lastFailure = t
	}
}

// Recorder accumulates the traffic of a node. It is safe for concurrent use.
type Recorder struct {
	mu        sync.Mutex
	cluster   Cluster
	node      Counts
	responses [NumSources][NumRcodes]uint64
	workloads map[Workload]*account
	addresses map[netip.Addr]*account
	other     *account // also in workloads
	kernel    map[datapath.Key]*kernelClient
	ticks     int
	slot      int // current index into account.recent
}

// NewRecorder returns a recorder that knows no clients yet.
func NewRecorder() *Recorder {
	other := new(account)
	return &Recorder{
		workloads: map[Workload]*account{{Name: Other}: other},
		addresses: map[netip.Addr]*account{},
		other:     other,
		kernel:    map[datapath.Key]*kernelClient{},
	}
}

// SetCluster replaces the known clients. Queries that a new pod has already sent move to its
// workload.
func (r *Recorder) SetCluster(c Cluster) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.flush()
	r.cluster = c
	for addr, early := range r.addresses {
		if _, known := c.Clients[addr]; !known {
			continue
		}
		delete(r.addresses, addr)
		a, _ := r.accountOf(addr)
		a.total.add(&early.total)
		a.failedAt(early.lastFailure)
		for i := range a.recent {
			a.recent[i].add(&early.recent[i])
		}
	}
}

// Record counts a query that the daemon answered. It does not allocate for a successful
// response or a search-list step.
func (r *Recorder) Record(resp *Response) {
	r.mu.Lock()
	defer r.mu.Unlock()
	a, search := r.accountOf(resp.Client)
	a.pending.Queries++
	a.pending.Latency.Observe(resp.Latency)
	rcode := min(int(resp.Rcode), NumRcodes-1)
	r.count(a, resp.Source, rcode, 1)

	notFound := a.observe(resp, search, &r.cluster)
	if notFound {
		a.pending.NotFound++
	}
}

// Sample notes the name of a response that the datapath has counted.
func (r *Recorder) Sample(resp *Response) {
	r.mu.Lock()
	defer r.mu.Unlock()
	a, search := r.accountOf(resp.Client)
	a.observe(resp, search, &r.cluster)
}

// observe notes the name of a response. It returns the result of [names.observe].
func (a *account) observe(resp *Response, search [][]byte, c *Cluster) (notFound bool) {
	if resp.Rcode == dns.RcodeNameError {
		a.pending.named++
		if c.inSearchDomain(resp.Name, search) {
			a.pending.steps++
		}
	}
	return a.names.observe(resp, search, c)
}

func (r *Recorder) count(a *account, source Source, rcode int, n uint64) {
	r.responses[source][rcode] += n
	a.pending.Sources[source] += n
	a.pending.Rcodes[rcode] += n
}

// accountOf returns a client's account, which it creates if needed, and its search list, if known.
func (r *Recorder) accountOf(addr netip.Addr) (a *account, search [][]byte) {
	c, known := r.cluster.Clients[addr]
	if known {
		a = open(r.workloads, c.Workload, maxWorkloads)
	} else if addr.IsValid() && !addr.IsUnspecified() {
		a = open(r.addresses, addr, maxAddresses)
	}
	if a == nil {
		a = r.other
	}

	domains := len(c.Search)
	if domains == 0 {
		domains = assumedSearchDomains
	}
	a.search = max(a.search, domains)
	return a, c.Search
}

// open finds or creates an account. It returns nil if that would exceed limit.
func open[K comparable](accounts map[K]*account, key K, limit int) *account {
	a := accounts[key]
	if a == nil && len(accounts) < limit {
		a = &account{created: time.Now(), lastActive: time.Now()}
		accounts[key] = a
	}
	return a
}

// accounts yields all accounts. An unknown address appears as a workload of that name.
func (r *Recorder) accounts(yield func(Workload, *account) bool) {
	for w, a := range r.workloads {
		if !yield(w, a) {
			return
		}
	}
	for addr, a := range r.addresses {
		if !yield(Workload{Name: addr.String()}, a) {
			return
		}
	}
}

// flush distributes pending counts, so that the query path has only one set to update.
func (r *Recorder) flush() {
	for _, a := range r.accounts {
		if a.pending != (Counts{}) {
			r.node.add(&a.pending)
			a.total.add(&a.pending)
			a.recent[r.slot].add(&a.pending)
			a.lastActive = time.Now()
			a.lastQuery = a.lastActive
			if a.pending.Errors()+a.pending.Latency.Above(histogram.Slow) > 0 {
				a.failedAt(a.lastActive)
			}
			a.pending = Counts{}
		}
	}
}

// Tick advances the window, expires accounts, and reports whether more queries have gone
// unanswered.
func (r *Recorder) Tick() (unanswered bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	unanswered = r.countUnanswered()
	r.flush()

	// An address must not become a metric label, so its totals go to Other if no pod turns out to
	// have it.
	for _, a := range r.addresses {
		if time.Since(a.created) > podDelay {
			r.other.total.add(&a.total)
			a.total = Counts{}
		}
	}

	r.ticks++
	if r.ticks%ticksPerSlot == 0 {
		r.nextSlot()
	}
	return unanswered
}

// nextSlot moves the window by one slot, and expires names and accounts.
func (r *Recorder) nextSlot() {
	r.slot = (r.slot + 1) % slots
	for _, a := range r.accounts {
		a.recent[r.slot] = Counts{}
		a.names.expire()
	}

	// A workload is kept while it has a pod, even an idle one.
	for _, c := range r.cluster.Clients {
		if a := r.workloads[c.Workload]; a != nil {
			a.lastActive = time.Now()
		}
	}
	maps.DeleteFunc(r.workloads, func(_ Workload, a *account) bool {
		return a != r.other && time.Since(a.lastActive) > retention
	})
	maps.DeleteFunc(r.addresses, func(_ netip.Addr, a *account) bool {
		return time.Since(a.lastActive) > Window
	})
}

// Totals are cumulative counts.
type Totals struct {
	Node      Counts
	Responses [NumSources][NumRcodes]uint64
	Workloads map[Workload]*Counts
}

// Totals returns the counts since the start, or since a workload's first query.
func (r *Recorder) Totals() Totals {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.flush()
	t := Totals{Node: r.node, Responses: r.responses, Workloads: make(map[Workload]*Counts, len(r.workloads))}
	for w, a := range r.workloads {
		t.Workloads[w] = new(a.total)
	}
	return t
}

// Activity is the traffic of a workload during the last [Window].
type Activity struct {
	Workload
	Counts
	// Unexplained estimates the NXDOMAIN responses that were not steps of a
	// successful search.
	Unexplained uint64
	// FailedNames and SlowNames are the last names that got an error or a slow response.
	// MissingServices and MissingNames were looked up repeatedly and do not exist. All are
	// lowercase, without the final dot.
	FailedNames, SlowNames, MissingServices, MissingNames []string
}

// countDelay is the longest time from a timed query until its loss is counted, with a margin of one
// tick.
const countDelay = 5 * TickInterval

// Recovered returns the workloads whose failed and slow queries are in the past: they belong to an
// outage that ended at outageEnd, which may be zero, or the workload has since kept querying
// without another loss.
func (r *Recorder) Recovered(outageEnd time.Time) (recovered []Workload) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.flush()
	for w, a := range r.accounts {
		fromOutage := a.lastFailure.Before(outageEnd.Add(countDelay))
		// An error may recur whenever its name is asked again, so other answers show nothing.
		hadErrors := slices.ContainsFunc(a.recent[:], func(c Counts) bool { return c.Errors() > 0 })
		stopped := !hadErrors && a.lastQuery.Sub(a.lastFailure) > 2*countDelay
		if !a.lastFailure.IsZero() && (fromOutage || stopped) {
			recovered = append(recovered, w)
		}
	}
	return recovered
}

// Recent returns the workloads that were active during the last [Window], in no particular order.
func (r *Recorder) Recent() (all []Activity) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.flush()
	for w, a := range r.accounts {
		act := Activity{Workload: w}
		for i := range a.recent {
			act.add(&a.recent[i])
		}
		if act.Counts == (Counts{}) {
			continue
		}
		act.Unexplained = unexplainedNXDomain(&act.Counts, a.search)
		a.names.report(&act)
		all = append(all, act)
	}
	return all
}

// unexplainedNXDomain estimates [Activity.Unexplained]. Each response with another rcode may have
// ended a search, and so explains one NXDOMAIN per search domain.
func unexplainedNXDomain(c *Counts, searchDomains int) uint64 {
	nxdomain := c.Rcodes[dns.RcodeNameError]
	others := c.Responses() - nxdomain
	explained := min(nxdomain, others*uint64(searchDomains))
	return max(c.NotFound, nxdomain-explained)
}

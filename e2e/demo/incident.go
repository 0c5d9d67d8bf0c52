//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

const (
	// queryTimeout is shorter than the 5 s of glibc and Envoy, which understates outages.
	queryTimeout = 2 * time.Second
	// proxyLag is how long kube-proxy 1.37 takes to remove a deleted pod from its
	// rules (measured: 80 to 150 ms).
	proxyLag = 100 * time.Millisecond
	// gracePeriod is how long the hung pod stays terminating and serving. In a cluster, that lasts
	// until its readiness probe fails, after 20 to 30 s.
	gracePeriod = 6 * time.Second
	// maxRecovery bounds the outage with the guard alone, on a loaded host.
	maxRecovery = 3 * time.Second
)

// The three nodes of the incident, in the order of their columns.
const (
	control = iota
	guardOnly
	full
	numNodes
)

// nodes lacks guardOnly on loopback.
type nodes [numNodes]*node

func (all nodes) columns() []string {
	if all[guardOnly] == nil {
		return []string{"without dnsguard", "dnsguard"}
	}
	return []string{"without dnsguard", "guard only", "dnsguard"}
}

// startSimulated starts three testbeds. cache is dnsguard's configuration on the last one.
func (all *nodes) startSimulated(ctx context.Context, exe, cache string) (err error) {
	for i, settings := range [numNodes]string{guardOnly: testbed.GuardOnly, full: cache} {
		all[i], err = newNode(ctx, exe, settings)
		if err == nil && i != control {
			err = all[i].start(ctx)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (all *nodes) startOnLoopback(ctx context.Context, exe string) (err error) {
	for _, i := range []int{control, full} {
		all[i], err = newLoopbackNode(ctx, exe)
		if err != nil {
			return err
		}
	}
	return all[full].startOnLoopback(ctx)
}

func (all *nodes) close() (err error) {
	for _, n := range all {
		if n != nil {
			err = errors.Join(err, n.close())
		}
	}
	return err
}

// phase is one part of the incident. It runs on all nodes at the same time.
type phase struct {
	heading, description string
	name                 func(seq int) string // of each query
	rate, seconds        int                  // queries per second, and for how long

	faultAt   int // seconds after the start
	faultText string
	fault     func(context.Context, *result) error // nil if there is none
}

// result is what one node's client saw during a phase.
type result struct {
	node     *node
	client   netip.AddrPort
	timeline testbed.Timeline // complete once the phase has ended
	sent     int              // the queries of a series
	received int              // queries that reached the DNS pods
	entry    cell             // the client's conntrack entry at the end of the grace period

	mu               sync.Mutex
	answered, failed int    // since the last progress line
	lastAnswered     string // query name
}

type results [numNodes]*result

// incident holds the results of each step. hang is empty on loopback.
type incident struct{ cache, search, large, hang, outage results }

func serviceName(seq int) string {
	return []string{"cart", "catalog", "checkout", "payment"}[seq%4] + ".shop.svc.cluster.local."
}

func uncachedName(seq int) string { return fmt.Sprintf("q%d.uncached.svc.cluster.local.", seq) }

func runIncident(ctx context.Context, p *printer, exe string, l level) (err error) {
	const simulated = `Three Kubernetes nodes, simulated in network namespaces. Each has kube-proxy's rules, two
fake CoreDNS pods behind 10.96.0.10, and a client that keeps one UDP socket, as nginx does.
The second node runs only dnsguard's conntrack guard. The third also runs the cache.`
	var all nodes
	defer func() { err = errors.Join(err, all.close()) }()
	switch l {
	case withEBPF:
		p.line(plain, simulated)
		err = all.startSimulated(ctx, exe, testbed.Intercepting)
	case withoutEBPF:
		p.line(plain, simulated+"\nIts client queries the link-local listener, at 169.254.20.10.")
		err = all.startSimulated(ctx, exe, listenerOnly)
	case onLoopback:
		p.line(plain, "Two clients on loopback, each with a fake CoreDNS. The second queries it through dnsguard.")
		err = all.startOnLoopback(ctx, exe)
	}
	if err != nil {
		return err
	}

	var in incident
	if err := in.runNormal(ctx, p, all); err != nil {
		return err
	}
	if err := in.runFaults(ctx, p, all); err != nil {
		return err
	}
	in.printSummary(p, all)
	p.line(yellow, "\n"+l.nextSteps())
	return in.verify()
}

// runNormal runs the steps in which nothing fails.
func (in *incident) runNormal(ctx context.Context, p *printer, all nodes) (err error) {
	in.cache, err = phase{
		heading:     "Normal operation",
		description: "The client looks up four Services, which have a TTL of 5 s.",
		name:        serviceName,
		rate:        100,
		seconds:     3,
	}.run(ctx, p, all)
	if err != nil {
		return err
	}
	in.cache.row(p, "queries to CoreDNS", (*result).load)

	in.search, err = series{
		heading: "Search lists",
		description: "The client looks up ten external names three times. With ndots:5, it first\n" +
			"tries each in three search domains.",
		lookUp: walkSearchList,
	}.run(ctx, p, all)
	if err != nil {
		return err
	}

	in.large, err = series{
		heading: "Truncated answers",
		description: "A name has 100 addresses, so its UDP response is truncated (TC) and the client\n" +
			"retries over TCP. dnsguard fetches the whole answer once, for 30 lookups.",
		lookUp: retryOverTCP,
	}.run(ctx, p, all)
	return err
}

// runFaults runs the steps in which CoreDNS fails.
func (in *incident) runFaults(ctx context.Context, p *printer, all nodes) (err error) {
	expiry := time.Now().Add(clusterTTL)
	if all[guardOnly] != nil {
		in.hang, err = phase{
			heading: "A CoreDNS pod hangs while it terminates",
			description: "kube-proxy deletes a pod's conntrack entries once it is unready or gone, but\n" +
				"not before. Every query is for a new name, so no cache can help.",
			name:    uncachedName,
			rate:    4,
			seconds: 12,
			// After 2 s of traffic conntrack treats the flow as a stream, with a 120 s timeout.
			faultAt:   3,
			fault:     deleteHungPod,
			faultText: fmt.Sprintf("The client's DNS pod hangs, and terminates for %.0f s.", gracePeriod.Seconds()),
		}.run(ctx, p, all)
		if err != nil {
			return err
		}
		in.hang.row(p, "conntrack entry meanwhile", func(r *result) cell { return r.entry })
	}

	if err := sleep(ctx, time.Until(expiry)); err != nil {
		return err
	}
	in.outage, err = phase{
		heading:     "All CoreDNS pods are down",
		description: "The client looks up the four Services again. Their TTL has expired.",
		name:        serviceName,
		rate:        4,
		seconds:     5,
		fault:       hangAllPods,
		faultText:   "CoreDNS stops responding.",
	}.run(ctx, p, all)
	return err
}

// printSummary must make sense without the output before it, because the quick start shows it
// alone.
func (in *incident) printSummary(p *printer, all nodes) {
	hasGuard := all[guardOnly] != nil
	var description string
	if hasGuard {
		description = `The client keeps one UDP socket, as nginx does. With "guard only", dnsguard
deletes stale conntrack entries but does not cache.`
	}
	p.section("Summary", description, all.columns()...)
	p.line(plain, "Queries to CoreDNS")
	in.cache.row(p, fmt.Sprint(len(in.cache[control].timeline), " lookups of Services"), (*result).load)
	in.search.row(p, fmt.Sprint(seriesLength, " with a search list"), (*result).load)
	in.large.row(p, fmt.Sprint(seriesLength, " with a retry over TCP"), (*result).load)
	if hasGuard {
		p.line(plain, fmt.Sprintf("A hung CoreDNS pod takes %.0f s to terminate; kube-proxy leaves clients on it",
			gracePeriod.Seconds()))
		in.hang.row(p, "lookups answered", (*result).score)
		in.hang.row(p, "longest outage", (*result).outage)
	}
	p.line(plain, "All CoreDNS pods are down")
	in.outage.row(p, "lookups answered", (*result).score)
}

// deleteHungPod hangs the client's DNS pod, and removes it after the grace period.
func deleteHungPod(ctx context.Context, r *result) error {
	pod, err := r.hangServingPod(ctx)
	if err != nil {
		return err
	}
	if err := sleep(ctx, gracePeriod-proxyLag); err != nil {
		return err
	}
	r.entry = r.conntrack()
	return r.node.remove(pod)
}

// hangServingPod hangs the DNS pod that answered the client's latest query, and begins its
// termination.
func (r *result) hangServingPod(ctx context.Context) (*testbed.DNSPod, error) {
	r.mu.Lock()
	pod := r.node.serverOf(r.lastAnswered)
	r.mu.Unlock()
	if pod == nil {
		return nil, errors.New("no DNS pod has answered the client")
	}
	return pod, errors.Join(pod.Hang(), sleep(ctx, proxyLag), r.node.terminate(pod))
}

func hangAllPods(_ context.Context, r *result) (err error) {
	for _, pod := range r.node.dns {
		err = errors.Join(err, pod.Hang())
	}
	return err
}

// run runs the phase and prints a line of progress every second.
func (ph phase) run(ctx context.Context, p *printer, all nodes) (rs results, err error) {
	p.section(p.numbered(ph.heading), ph.description, all.columns()...)
	var wg sync.WaitGroup
	var errs [numNodes]error
	for i, n := range all {
		if n == nil {
			continue
		}
		rs[i] = &result{node: n}
		wg.Go(func() { errs[i] = ph.runOn(ctx, rs[i]) })
	}
	for second := range ph.seconds {
		if ph.fault != nil && second == ph.faultAt {
			p.line(yellow, "  "+ph.faultText)
		}
		if sleep(ctx, time.Second) != nil {
			break
		}
		rs.row(p, fmt.Sprintf("%d s", second+1), (*result).progress)
	}
	wg.Wait()
	return rs, errors.Join(append(errs[:], ctx.Err())...)
}

// runOn runs the client and injects the fault on one node.
func (ph phase) runOn(ctx context.Context, r *result) error {
	n := r.node
	interval := time.Second / time.Duration(ph.rate)
	client, err := testbed.NewPinnedClient(ctx, n.client.Namespace, testbed.ClientConfig{
		Server:   n.nameserver,
		Name:     ph.name,
		Queries:  ph.rate * ph.seconds,
		Interval: interval,
		Timeout:  queryTimeout,
		Observe:  r.observe,
	})
	if err != nil {
		return err
	}
	r.client = client.Local
	before := n.received()
	var wg sync.WaitGroup
	wg.Go(func() {
		// The offset lets the fault precede the query of the same second.
		if sleep(ctx, proxyLag/2) == nil {
			r.timeline = client.Run(ctx)
		}
	})
	if ph.fault != nil && sleep(ctx, time.Duration(ph.faultAt)*time.Second) == nil {
		err = ph.fault(ctx, r)
	}
	wg.Wait()
	r.received = n.received() - before
	return errors.Join(err, client.Close())
}

func (r *result) observe(o testbed.Outcome) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if o.Err != nil {
		r.failed++
		return
	}
	r.answered++
	r.lastAnswered = o.Name
}

func (rs results) row(p *printer, label string, value func(*result) cell) {
	var cells []cell
	for _, r := range rs {
		if r != nil {
			cells = append(cells, value(r))
		}
	}
	p.row(label, cells...)
}

// progress describes the outcomes since the previous call.
func (r *result) progress() cell {
	r.mu.Lock()
	defer r.mu.Unlock()
	answered := r.answered
	failed := r.failed
	r.answered = 0
	r.failed = 0
	switch {
	case answered > 0 && failed > 0:
		return cell{text: fmt.Sprintf("%d ok, %d failed", answered, failed), failed: true}
	case failed > 0:
		return cell{text: fmt.Sprintf("%d failed", failed), failed: true}
	case answered > 0:
		return cell{text: fmt.Sprintf("%d ok", answered)}
	}
	return cell{text: "waiting"}
}

func (r *result) load() cell { return cell{text: fmt.Sprint(r.received)} }

func (r *result) score() cell {
	return cell{
		text:   fmt.Sprintf("%d of %d", r.timeline.Answered(), len(r.timeline)),
		failed: r.timeline.Failed() > 0,
	}
}

func (r *result) outage() cell {
	length, over := r.timeline.LongestOutage()
	switch {
	case length == 0:
		return cell{text: "none"}
	case over:
		return cell{text: fmt.Sprintf("%.1f s", length.Seconds()), failed: true}
	}
	return cell{text: "did not recover", failed: true}
}

// conntrack describes the node's conntrack entry for the client's socket.
func (r *result) conntrack() cell {
	flow, found, err := r.node.Node.FlowOf(r.client, r.node.nameserver)
	switch {
	case err != nil:
		return cell{text: err.Error(), failed: true}
	case !found:
		return cell{text: "none"}
	case r.node.settings == listenerOnly:
		return cell{text: "to dnsguard"}
	case slices.Contains(r.node.DNS.Endpoints(), flow.Endpoint):
		return cell{text: "to the live pod"}
	}
	return cell{text: "to the hung pod", failed: true}
}

// verify returns an error unless the results support what the demo claims.
func (in *incident) verify() error {
	var errs []error
	claim := func(ok bool, text string) {
		if !ok {
			errs = append(errs, errors.New("expected that "+text))
		}
	}
	allAnswered := func(r *result) bool { return len(r.timeline) > 0 && r.timeline.Failed() == 0 }

	mostlyCached := in.cache[full].received < in.cache[control].received/5
	claim(allAnswered(in.cache[full]) && mostlyCached, "the cache answers most queries")
	claim(in.search[full].received < in.search[control].received/2, "most search steps are cached")
	claim(in.large[full].received < in.large[control].received/2, "the large answer is cached")

	if in.hang[control] != nil {
		length, recovered := in.hang[control].timeline.LongestOutage()
		claim(recovered && length > maxRecovery, "the client stays on the hung pod until kube-proxy moves it")
		length, recovered = in.hang[guardOnly].timeline.LongestOutage()
		claim(recovered && length <= maxRecovery, "the guard moves the client to the live pod")
		claim(allAnswered(in.hang[full]), "no query fails with dnsguard when a pod hangs")
		claim(in.hang[full].received >= len(in.hang[full].timeline), "every new name is forwarded to CoreDNS")
	}

	claim(in.outage[control].timeline.Failed() > 0, "queries fail without dnsguard when all pods are down")
	claim(allAnswered(in.outage[full]), "dnsguard serves stale answers when all pods are down")
	return errors.Join(errs...)
}

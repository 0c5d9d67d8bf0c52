package status

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"
)

// Severity ranks a finding.
type Severity int

// The severities. dnsguard status exits 1 from Degraded on.
const (
	Fine     Severity = iota
	Notice            // worth knowing, but no significant impact was observed
	Degraded          // some queries or clients are affected
	Outage            // the upstream is unavailable
)

// Finding is one sentence: a summary, a colon, and evidence or a remedy.
type Finding struct {
	Severity Severity `json:"severity"`
	Text     string   `json:"text"`
}

// Summary returns the text before the colon.
func (f Finding) Summary() string {
	summary, _, _ := strings.Cut(f.Text, ": ")
	return summary
}

// Detail returns the text after the colon.
func (f Finding) Detail() string {
	_, detail, _ := strings.Cut(f.Text, ": ")
	return detail
}

const (
	// A DNS pod is slow if it needs slowPod seconds and slowFactor times as long as the fastest.
	// All are slow if the fastest needs slowAll. A round trip within a region takes milliseconds.
	slowPod    = 0.05
	slowFactor = 5
	slowAll    = 0.2
	// minWaiting unreplied conntrack entries confirm that a pod ignores clients as well as probes.
	minWaiting = 2
	// A workload's failures are reported from minFailures a minute, which is more than one lookup
	// (A and AAAA). It is degraded if they reach degradedPercent of its queries.
	minFailures     = 3
	degradedPercent = 1
	// Failures in manyDomains unrelated domains point to the forwarder rather than the domains.
	manyDomains = 3
	// floodSize unexplained NXDOMAIN responses a minute are far more than a retry loop with a
	// pause produces: one failed search a second gives about 600.
	floodSize = 2000
	// maxFindings keeps the cause on the screen when every workload is affected.
	maxFindings = 8
)

type findings []Finding

func (f *findings) add(s Severity, format string, args ...any) {
	*f = append(*f, Finding{s, fmt.Sprintf(format, args...)})
}

// Diagnose sets Findings, Diagnosis and Severity from the other fields. There is always at least
// one finding.
func (s *Status) Diagnose() {
	var f findings
	f.upstreams(s)
	f.pinned(s)
	f.floods(s)
	causeKnown := slices.ContainsFunc(f, func(f Finding) bool { return f.Severity >= Degraded })
	if s.NotIntercepting != "" {
		f.add(Notice, "dnsguard is not intercepting queries on this node: %s", s.NotIntercepting)
	}
	if len(s.Reasons) > 0 {
		f.add(Notice, "dnsguard is not ready: %s", strings.Join(s.Reasons, "; "))
	}
	for i := range s.Workloads {
		f.failures(&s.Workloads[i], !causeKnown && s.Service != nil)
		f.missingNames(&s.Workloads[i])
	}
	if len(f) == 0 && len(s.Warnings) > 0 { // status --all shows only the diagnosis
		f.add(Notice, "DNS on this node is fine, but dnsguard needs attention: %s", strings.Join(s.Warnings, "; "))
	}
	if len(f) == 0 {
		f.add(Fine, "DNS on this node is fine%s", purged(s))
	}
	slices.SortStableFunc(f, func(a, b Finding) int { return cmp.Compare(b.Severity, a.Severity) })
	if more := len(f) - maxFindings; more > 1 {
		f = f[:maxFindings]
		f.add(Notice, "There are %d more findings: dnsguard top lists all workloads", more)
	}
	s.Findings, s.Diagnosis, s.Severity = f, f[0].Text, f[0].Severity
}

// upstreams diagnoses the path to the DNS servers.
func (f *findings) upstreams(s *Status) {
	if len(s.Down) > 0 {
		severity := Notice
		if s.Service == nil && !s.AnyUp {
			severity = Outage
		}
		f.add(severity, "Upstream %s is not responding: check the server, and upstreams in the configuration", some(s.Down))
	}
	responding := 0
	for _, p := range s.DNSPods {
		responding += min(1, p.Answers)
	}
	switch {
	case s.ConntrackFull: // probes are dropped too, so they prove nothing
		f.add(Degraded, "The conntrack table is full, so the node drops new flows: find what fills it, or raise kube-proxy's conntrack.maxPerCore")
	case s.Service == nil:
	case len(s.DNSPods) == 0:
		f.add(Outage, "The DNS Service %s has no ready pod: see kubectl -n %s", s.Service.Name, strings.Replace(s.Service.Name, "/", " describe service ", 1))
	case s.NodeCutOff:
		f.add(Notice, "kube-dns answers pods but not this node, so nothing is cached: check the node's firewall, and policies or acl rules of the DNS pods")
	case s.Service.Answers > 0 || responding > 0 && responding < len(s.DNSPods):
		f.dnsPods(s)
	case s.Service.Probes == 0 || s.podsMayBeServed():
		f.add(Notice, "The DNS Service %s cannot be reached from the host network: pods may be unaffected, so try a lookup from one", s.Service.Name)
	case responding > 0:
		f.add(Outage, "The DNS pods respond, but their Service %s (%s) does not: check kube-proxy on this node", s.Service.Name, s.Service.Address)
	default:
		f.add(Outage, "No DNS pod is responding (%s): check their logs, and this node's network", names(s.DNSPods))
	}
}

// podsMayBeServed reports whether lost probes to the Service are insufficient evidence of an outage.
func (s *Status) podsMayBeServed() bool {
	if s.EBPFDataplane != "" {
		return slices.ContainsFunc(s.DNSPods, func(p DNSPod) bool { return p.Answers > 0 || !p.Answered })
	}
	var all Workload
	for i := range s.Workloads {
		all.add(&s.Workloads[i])
	}
	return s.NotIntercepting != "" && all.Bypassed > 0 && all.Unanswered == 0
}

// dnsPods compares the endpoints of the DNS Service with each other.
func (f *findings) dnsPods(s *Status) {
	anyGood, fastest := false, math.Inf(1)
	for _, p := range s.DNSPods {
		if p.Answers > 0 {
			fastest = min(fastest, p.Latency)
		}
		anyGood = anyGood || p.Answers > p.Errors
	}
	anyResponds := !math.IsInf(fastest, 1)
	for _, p := range s.DNSPods {
		// Under an eBPF dataplane replies can bypass conntrack, so an unreplied entry means nothing.
		shouldRespond := p.Answered || p.Waiting >= minWaiting && s.EBPFDataplane == ""
		switch {
		case p.Probes > 0 && p.Answers == 0 && anyResponds && shouldRespond:
			f.add(Degraded, "DNS pod %s is not responding: %s", short(p.Name), restart(p.Name))
		case p.Probes > 0 && p.Answers == 0 && s.Service.Answers < s.Service.Probes:
			f.add(Notice, "DNS pod %s has never answered this node: check the pod, and whether a policy blocks the node", short(p.Name))
		case p.Errors > 0 && (anyGood || p.Rcode == "SERVFAIL"):
			f.add(Degraded, "DNS pod %s returned %s for %d of %d probes: %s", short(p.Name), p.Rcode, p.Errors, p.Probes, restart(p.Name))
		case p.Latency >= slowPod && p.Latency >= slowFactor*fastest:
			f.add(Degraded, "DNS pod %s is slow: it takes %s and another %s; check its CPU limit and its node", short(p.Name), duration(p.Latency), duration(fastest))
		}
	}
	if anyResponds && fastest >= slowAll {
		f.add(Degraded, "All DNS pods are slow: the fastest takes %s; check their CPU limits, and this node's load", duration(fastest))
	}
}

// pinned reports stale conntrack entries that still exist.
func (f *findings) pinned(s *Status) {
	var clients, endpoints []string
	for _, p := range s.Pinned {
		if p.Purged.IsZero() {
			clients, endpoints = append(clients, p.Client), append(endpoints, short(p.Endpoint))
		}
	}
	if len(clients) == 0 {
		return
	}
	remedy := "check kube-proxy on this node, which still routes to it"
	if s.DryRun {
		remedy = "set guard.dryRun to false, or restart the clients"
	}
	f.add(Degraded, "Queries from %s go to a removed DNS pod (%s): %s", some(clients), some(endpoints), remedy)
}

// floods reports workloads with masses of NXDOMAIN responses that their search list does not explain.
func (f *findings) floods(s *Status) {
	for i := range s.Workloads {
		if w := &s.Workloads[i]; w.Unexplained >= floodSize {
			f.add(Degraded, "%s is flooding DNS with names that do not exist: %s NXDOMAIN responses in the last minute; dnsguard log shows the names", w.ID(), group(w.NXDomain))
		}
	}
}

// failures reports a workload's errors and timeouts. If suggest is set, it adds a likely cause
// in the cluster.
func (f *findings) failures(w *Workload, suggest bool) {
	severity := Notice
	if 100*w.Failures() >= degradedPercent*w.Queries {
		severity = Degraded
	}
	hint := func(text string) string {
		if !suggest {
			return ""
		}
		return "; " + text
	}
	switch {
	case w.Unanswered < minFailures:
	case w.Denied:
		f.add(severity, "%s cannot reach kube-dns: %s queries timed out in the last minute%s", w.ID(), group(w.Unanswered),
			hint("kube-dns answers the node, so check whether a network policy or firewall rule blocks these pods"))
	default:
		f.add(severity, "%s is losing queries: %s timed out on the kube-proxy path in the last minute", w.ID(), group(w.Unanswered))
	}
	if w.Errors >= minFailures {
		subject, remedy := failedSubject(w.FailedNames)
		f.add(severity, "%s cannot resolve %s: %s of %s queries failed in the last minute%s", w.ID(), subject, group(w.Errors), group(max(w.Errors, w.Queries)), hint(remedy))
	}
	if w.Stale >= minFailures {
		f.add(Notice, "%s is being served stale answers: %s in the last minute, because the upstream failed or was slow", w.ID(), group(w.Stale))
	}
}

// failedSubject summarizes failed names by their last two labels.
func failedSubject(failed []string) (subject, remedy string) {
	domains := make([]string, len(failed))
	for i, name := range failed {
		labels := strings.Split(name, ".")
		domains[i] = strings.Join(labels[max(0, len(labels)-2):], ".")
	}
	const checkDomain = "check CoreDNS's log, and the servers for that domain"
	switch {
	case len(failed) == 0:
		return "some names", "see dnsguard log --failed"
	case len(failed) == 1:
		return failed[0], checkDomain
	case len(unique(domains)) >= manyDomains:
		return "names under " + some(domains), "check the servers that CoreDNS forwards to"
	}
	return "names under " + some(domains), checkDomain
}

// missingNames reports names that a workload repeatedly fails to find.
func (f *findings) missingNames(w *Workload) {
	if len(w.MissingServices) > 0 {
		f.add(Degraded, "%s keeps looking up %s and gets NXDOMAIN: check the spelling, and that the Service exists and, if headless, has ready pods", w.ID(), some(w.MissingServices))
	}
	if len(w.MissingNames) > 0 { // often deliberate, as when an SDK probes for a cloud's metadata server
		f.add(Notice, "%s keeps looking up %s and gets NXDOMAIN: check the spelling", w.ID(), some(w.MissingNames))
	}
}

// purged describes the clients whose stale conntrack entries the guard recently deleted.
func purged(s *Status) string {
	var clients, endpoints []string
	var last time.Time
	for _, p := range s.Pinned {
		clients, endpoints = append(clients, p.Client), append(endpoints, short(p.Endpoint))
		if p.Purged.After(last) {
			last = p.Purged
		}
	}
	if len(clients) == 0 {
		return ""
	}
	return fmt.Sprintf(": dnsguard purged conntrack entries from %s to a removed DNS pod (%s) %v ago", some(clients), some(endpoints), s.Time.Sub(last).Round(time.Second))
}

// some lists up to three distinct names.
func some(all []string) string {
	all = unique(all)
	if len(all) > 3 {
		return fmt.Sprintf("%s and %d more", strings.Join(all[:2], ", "), len(all)-2)
	}
	return strings.Join(all, ", ")
}

func names(pods []DNSPod) string {
	all := make([]string, 0, len(pods))
	for _, p := range pods {
		all = append(all, short(p.Name))
	}
	return some(all)
}

// short returns a pod's name without its namespace.
func short(pod string) string { return pod[strings.LastIndexByte(pod, '/')+1:] }

// restart returns the advice to replace a pod.
func restart(pod string) string {
	if namespace, name, ok := strings.Cut(pod, "/"); ok {
		return fmt.Sprintf("restart it (kubectl -n %s delete pod %s)", namespace, name)
	}
	return "restart it"
}

package agent

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/resolver/upstream"
)

const (
	// An endpoint is reported after unhealthyAfter errors, until it has had none for errorExpiry.
	unhealthyAfter = 3
	errorExpiry    = time.Minute
	// errorSampleInterval rate-limits conntrack lookups.
	errorSampleInterval = 100 * time.Millisecond
)

// endpointErrors tracks the DNS pods that fail queries which another pod answers.
type endpointErrors struct {
	events  chan upstream.EndpointError
	sampled time.Time
	byPod   map[string]errorCount
}

type errorCount struct {
	count int
	rcode int // of the last error
	last  time.Time
}

func newEndpointErrors() endpointErrors {
	return endpointErrors{events: make(chan upstream.EndpointError, 1), byPod: map[string]errorCount{}}
}

// unhealthy returns the last rcode of each unhealthy pod.
func (e *endpointErrors) unhealthy() map[string]string {
	maps.DeleteFunc(e.byPod, func(_ string, c errorCount) bool { return time.Since(c.last) > errorExpiry })
	pods := map[string]string{}
	for pod, c := range e.byPod {
		if c.count >= unhealthyAfter {
			pods[pod] = dns.RcodeToString[c.rcode]
		}
	}
	return pods
}

// recordEndpointError attributes an error to a pod, using the flow's conntrack entry.
func (a *agent) recordEndpointError(event upstream.EndpointError) {
	e := &a.endpointErrors
	if time.Since(e.sampled) < errorSampleInterval {
		return
	}
	e.sampled = time.Now()
	pod := "an endpoint of " + event.Server.String()
	if a.conntrack != nil {
		if f, err := a.conntrack.Lookup(event.Local, event.Server); err == nil {
			pod = a.admin.EndpointName(f.Reply.Src)
		}
	}
	e.byPod[pod] = errorCount{count: e.byPod[pod].count + 1, rcode: event.Rcode, last: e.sampled}
}

func (a *agent) warnUnhealthyEndpoints() {
	var problems []string
	for pod, rcode := range a.endpointErrors.unhealthy() {
		problems = append(problems, fmt.Sprintf("%s returns %s for queries that other pods answer: check its log", pod, rcode))
	}
	slices.Sort(problems)
	a.conditions.Warn("dns pods", strings.Join(problems, "; "))
}

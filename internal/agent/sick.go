package agent

import (
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/resolver/upstream"
)

const (
	// sickAfter errors that other endpoints do not have make one sick, unless they are
	// further apart than sickMemory.
	sickAfter  = 3
	sickMemory = time.Minute
	// sickPause is the time between two look-ups in the connection tracker.
	sickPause = 100 * time.Millisecond
)

// sickEndpoint is an endpoint behind the DNS Service that has answered with an error what
// another one has answered.
type sickEndpoint struct {
	errors int
	rcode  uint16 // of the last
	last   time.Time
}

// takeSick finds the endpoint that gave an error, and counts the error. It ignores reports within
// sickPause of the last one: a sick endpoint sends many errors.
func (a *agent) takeSick(flow upstream.EndpointError) {
	now := time.Now()
	if now.Sub(a.lastSick) < sickPause {
		return
	}
	a.lastSick = now
	name := "one behind " + flow.Server.String()
	if a.kernel != nil {
		if f, err := a.kernel.Lookup(flow.Local, flow.Server); err == nil {
			name = a.admin.EndpointName(f.Reply.Src)
		}
	}
	a.endpointErrors[name] = sickEndpoint{a.endpointErrors[name].errors + 1, uint16(flow.Rcode), now}
	a.tellSick()
}

// tellSick names the endpoints that are sick, and forgets those that had no error for long.
func (a *agent) tellSick() {
	maps.DeleteFunc(a.endpointErrors, func(_ string, e sickEndpoint) bool { return time.Since(e.last) > sickMemory })
	a.sick = map[string]string{}
	var texts []string
	for _, name := range slices.Sorted(maps.Keys(a.endpointErrors)) {
		if e := a.endpointErrors[name]; e.errors >= sickAfter {
			a.sick[name] = dns.RcodeToString[int(e.rcode)]
			texts = append(texts, name+" ("+a.sick[name]+")")
		}
	}
	problem := ""
	if len(texts) > 0 {
		problem = strings.Join(texts, ", ") + " answers with errors what other pods answer; questions are asked again"
	}
	a.conditions.Warn("dns pods", problem)
}

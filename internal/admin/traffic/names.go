//go:build linux

package traffic

import (
	"bytes"
	"cmp"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/internal/util/histogram"
)

const (
	// maxNames limits the failed, the slow and the missing names kept per workload.
	maxNames = 16
	// A name is reported as missing after minRepeats NXDOMAIN responses spread over minSpan.
	// A single burst may be concurrent searches that are about to succeed.
	minRepeats = 5
	minSpan    = time.Second
	// assumedSearchDomains applies to clients with an unknown search list (glibc's MAXDNSRCH).
	assumedSearchDomains = 6
)

// names tracks the names that a workload could not resolve, or only slowly.
type names struct {
	failed, slow nameTable
	// missing is keyed by the name that the application presumably looked up: the query name
	// without its search domain and root label. So all steps of a search share one entry.
	missing nameTable
}

type nameTable map[string]*nameEntry

type nameEntry struct {
	name        string // wire form
	count       int
	first, last time.Time
	service     bool      // name has the form of a Service's
	resolved    time.Time // when another step of the search last got a different rcode
}

// observe notes a response. It reports whether that is an NXDOMAIN that probably ends a lookup.
func (n *names) observe(r *Response, search [][]byte, c *Cluster) (notFound bool) {
	slow := r.Latency > histogram.Slow
	if len(r.Name) == 0 || r.Rcode == dns.RcodeSuccess && !slow && len(n.missing) == 0 {
		return false
	}
	var buf [255]byte
	name := dnswire.AppendLower(buf[:0], r.Name)
	if r.Failed() {
		n.failed.add(name, name)
	}
	if slow {
		n.slow.add(name, name)
	}
	// NXDOMAIN is routine for other types: reverse lookups, and gRPC's SRV and TXT queries.
	if search == nil || r.Type != dns.TypeA && r.Type != dns.TypeAAAA {
		return false
	}
	whole := name[:len(name)-1]
	if r.Rcode != dns.RcodeNameError {
		n.missing.resolve(whole)
		for _, domain := range search {
			n.missing.resolve(bytes.TrimSuffix(name, domain))
		}
		return false
	}
	base := whole
	for _, domain := range search {
		if b := bytes.TrimSuffix(name, domain); len(b) < len(base) {
			base = b
		}
	}
	service := c.isService(name)
	if len(base) < len(whole) && !service {
		return false
	}
	e := n.missing.add(base, name)
	if service && !e.service {
		e.name, e.service = string(name), true
	}
	return time.Since(e.resolved) > Window
}

// inSearchDomain reports whether name is below one of the search domains or, if those are unknown,
// below the cluster domain.
func (c *Cluster) inSearchDomain(name []byte, search [][]byte) bool {
	var buf [255]byte
	name = dnswire.AppendLower(buf[:0], name)
	below := func(domain []byte) bool { return len(name) > len(domain) && dnswire.IsSubdomain(name, domain) }
	if search == nil && c.Services != nil {
		return below(c.Services[len("\x03svc"):])
	}
	return slices.ContainsFunc(search, below)
}

// isService reports whether name is <service>.<namespace>.svc.<cluster domain> for an existing namespace.
func (c *Cluster) isService(name []byte) bool {
	rest := name[1+int(name[0]):]
	if len(rest) == 0 {
		return false
	}
	end := 1 + int(rest[0])
	_, exists := c.Namespaces[string(rest[1:end])]
	return exists && bytes.Equal(rest[end:], c.Services)
}

// add counts an occurrence of key. A full table drops its least frequent entry.
func (t *nameTable) add(key, name []byte) *nameEntry {
	e := (*t)[string(key)]
	if e == nil {
		if *t == nil {
			*t = nameTable{}
		}
		if len(*t) == maxNames {
			rarest, least := "", math.MaxInt
			for k, other := range *t {
				if other.count < least {
					rarest, least = k, other.count
				}
			}
			delete(*t, rarest)
		}
		e = &nameEntry{name: string(name), first: time.Now()}
		(*t)[string(key)] = e
	}
	e.count++
	e.last = time.Now()
	return e
}

func (t *nameTable) resolve(key []byte) {
	if e := (*t)[string(key)]; e != nil {
		e.resolved = time.Now()
	}
}

func (n *names) expire() {
	for _, t := range []nameTable{n.failed, n.slow, n.missing} {
		maps.DeleteFunc(t, func(_ string, e *nameEntry) bool { return time.Since(e.last) > Window })
	}
}

func (n *names) report(a *Activity) {
	for _, e := range n.failed {
		a.FailedNames = append(a.FailedNames, e.text())
	}
	for _, e := range n.slow {
		a.SlowNames = append(a.SlowNames, e.text())
	}
	for _, e := range n.missing {
		switch {
		case e.count < minRepeats || e.last.Sub(e.first) < minSpan || e.last.Sub(e.resolved) < Window:
		case e.service:
			a.MissingServices = append(a.MissingServices, e.text())
		default:
			a.MissingNames = append(a.MissingNames, e.text())
		}
	}
}

func (e *nameEntry) text() string {
	return cmp.Or(strings.TrimSuffix(dnswire.NameString([]byte(e.name)), "."), ".")
}

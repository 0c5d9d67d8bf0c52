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
	routine := r.Rcode == dns.RcodeSuccess && !slow && len(n.missing) == 0
	if routine || len(r.Name) == 0 {
		return false
	}

	var buf [dnswire.MaxNameLen]byte
	name := dnswire.AppendLower(buf[:0], r.Name)
	if r.Failed() {
		n.failed.add(name, name)
	}
	if slow {
		n.slow.add(name, name)
	}

	// NXDOMAIN is routine for other types: reverse lookups, and gRPC's SRV and TXT queries.
	isAddress := r.Type == dns.TypeA || r.Type == dns.TypeAAAA
	if search == nil || !isAddress {
		return false
	}
	if r.Rcode != dns.RcodeNameError {
		n.noteResolved(name, search)
		return false
	}
	return n.noteMissing(name, search, c)
}

// noteResolved records that a search has ended at name, so that its earlier steps are not reported
// as missing. Any of the search domains may have been appended, or none.
func (n *names) noteResolved(name []byte, search [][]byte) {
	n.missing.resolve(trimRoot(name))
	for _, domain := range search {
		n.missing.resolve(bytes.TrimSuffix(name, domain))
	}
}

// noteMissing records an NXDOMAIN, and reports whether it probably ends a lookup. It ignores the
// steps of a search, except those that have the form of a Service's name.
func (n *names) noteMissing(name []byte, search [][]byte, c *Cluster) (notFound bool) {
	whole := trimRoot(name)
	base := whole // without the longest matching search domain
	for _, domain := range search {
		if trimmed := bytes.TrimSuffix(name, domain); len(trimmed) < len(base) {
			base = trimmed
		}
	}
	searchStep := len(base) < len(whole)
	service := c.isService(name)
	if searchStep && !service {
		return false
	}

	e := n.missing.add(base, name)
	if service && !e.service {
		// Of all steps of the search, report the one that names the Service.
		e.name = string(name)
		e.service = true
	}
	return time.Since(e.resolved) > Window
}

// trimRoot returns a wire-form name without its root label.
func trimRoot(name []byte) []byte { return name[:len(name)-1] }

// cutLabel splits a wire-form name after its first label, which it returns without the length byte.
func cutLabel(name []byte) (label, rest []byte) {
	end := 1 + int(name[0])
	return name[1:end], name[end:]
}

// inSearchDomain reports whether name is below one of the search domains or, if those are unknown,
// below the cluster domain.
func (c *Cluster) inSearchDomain(name []byte, search [][]byte) bool {
	var buf [dnswire.MaxNameLen]byte
	name = dnswire.AppendLower(buf[:0], name)
	below := func(domain []byte) bool { return len(name) > len(domain) && dnswire.IsSubdomain(name, domain) }
	if search == nil && c.Services != nil {
		_, clusterDomain := cutLabel(c.Services)
		return below(clusterDomain)
	}
	return slices.ContainsFunc(search, below)
}

// isService reports whether name is <service>.<namespace>.svc.<cluster domain> for an existing
// namespace.
func (c *Cluster) isService(name []byte) bool {
	_, rest := cutLabel(name)
	if len(rest) == 0 {
		return false
	}
	namespace, domain := cutLabel(rest)
	_, exists := c.Namespaces[string(namespace)]
	return exists && bytes.Equal(domain, c.Services)
}

// add counts an occurrence of key. A full table drops its least frequent entry.
func (t *nameTable) add(key, name []byte) *nameEntry {
	e := (*t)[string(key)]
	if e == nil {
		if *t == nil {
			*t = nameTable{}
		}
		if len(*t) == maxNames {
			t.dropRarest()
		}
		e = &nameEntry{name: string(name), first: time.Now()}
		(*t)[string(key)] = e
	}
	e.count++
	e.last = time.Now()
	return e
}

func (t *nameTable) dropRarest() {
	var rarest string
	least := math.MaxInt
	for key, e := range *t {
		if e.count < least {
			rarest = key
			least = e.count
		}
	}
	delete(*t, rarest)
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

// report fills in the lists of names in a.
func (n *names) report(a *Activity) {
	for _, e := range n.failed {
		a.FailedNames = append(a.FailedNames, e.text())
	}
	for _, e := range n.slow {
		a.SlowNames = append(a.SlowNames, e.text())
	}
	for _, e := range n.missing {
		repeated := e.count >= minRepeats && e.last.Sub(e.first) >= minSpan
		recentlyResolved := e.last.Sub(e.resolved) < Window
		if !repeated || recentlyResolved {
			continue
		}
		if e.service {
			a.MissingServices = append(a.MissingServices, e.text())
		} else {
			a.MissingNames = append(a.MissingNames, e.text())
		}
	}
}

// text returns the name without its final dot, unless it is the root.
func (e *nameEntry) text() string {
	return cmp.Or(strings.TrimSuffix(dnswire.NameString([]byte(e.name)), "."), ".")
}

package search

import (
	"bytes"
	"slices"

	"github.com/dnsguard/dnsguard/internal/dnswire"
)

// Namespaces is the set of the cluster's namespaces. An empty set means that they are
// unknown, so any label may be one.
type Namespaces map[string]struct{}

// has reports whether the label at the start of name is a namespace.
func (n Namespaces) has(name []byte) bool {
	_, ok := n[string(name[1:1+int(name[0])])]
	return ok || len(n) == 0
}

const svc = "\x03svc"

// maxAhead bounds the upstream queries that one client query can add. Pods choose their own search
// lists, of up to 32 domains.
const maxAhead = 5

// Ahead returns at most five names that the client will query next if qname does not exist. A query
// inside the cluster domain never yields a name outside it.
//
//	name              step                  yields
//	db                any                   nothing: probably a Service of the client's namespace
//	redis.cache       first                 the steps up to svc.cluster.local
//	db.prod.svc       first                 the steps up to cluster.local
//	github.com        second                the same; the first may be an absent pod's full name
//	api.example.com   first                 the same
//	api.example.com   outside the cluster   the remaining steps
//
// The port and protocol labels of an SRV name are ignored. A nil list stands for that of a
// ClusterFirst pod. absent reports whether a name is cached as NXDOMAIN, which distinguishes a later
// step of a search from an absolute name.
func (p *Policy) Ahead(list *List, qname []byte, ns Namespaces, absent func(name []byte) bool) (names [][]byte) {
	if p.InCluster(qname) {
		names = p.aheadInside(list, qname, ns, absent)
	} else if list != nil {
		names = p.aheadOutside(list, qname, ns, absent)
	}
	return names[:min(len(names), maxAhead)]
}

func (p *Policy) aheadOutside(list *List, qname []byte, ns Namespaces, absent func([]byte) bool) [][]byte {
	for i, domain := range list.Domains {
		if i == 0 || !dnswire.IsSubdomain(qname, domain) {
			continue
		}
		// A name with one dot is likely to be found in this domain, and a Service's name is private.
		base := qname[:len(qname)-len(domain)]
		if dnswire.LabelCount(host(base)) < 3 || string(lastLabel(base)) == svc || ns.has(lastLabel(base)) {
			continue
		}
		steps := list.Names(slices.Concat(base, []byte{0}))
		at := indexOf(steps, qname)
		if absent(steps[0]) && !slices.ContainsFunc(steps, func(step []byte) bool { return p.InCluster(step) && !absent(step) }) {
			return steps[at+1:]
		}
	}
	return nil
}

func (p *Policy) aheadInside(list *List, qname []byte, ns Namespaces, absent func([]byte) bool) (names [][]byte) {
	off, ok := p.namespaceLabel(qname)
	if !ok {
		return nil
	}
	// The client's own namespace may be so new that it is not among them yet.
	first := ns.has(qname[off:]) || list != nil && bytes.Equal(qname[off:], list.Domains[0])
	if !first {
		off += 1 + int(qname[off])
	}
	base, domains := qname[:off], [][]byte{p.svc, p.cluster}
	switch {
	case list != nil:
		i := indexOf(list.Domains, qname[off:])
		if i < 0 {
			return nil
		}
		domains = list.Domains[i+1:]
	case !first:
		return nil
	}
	dots := dnswire.LabelCount(host(base)) - 1
	if dots < 1 {
		return nil
	}
	last := len(domains) - 1
	switch end := lastLabel(base); {
	case string(end) == svc:
		last = indexOf(domains, p.cluster)
	case ns.has(end):
		last = indexOf(domains, p.svc)
	case first == (dots == 1): // still ambiguous, or already handled at the first step
		return nil
	case !first:
		if step, ok := join(base, list.Domains[0]); !ok || !absent(step) {
			return nil
		}
	}
	for _, d := range domains[:last+1] {
		if !p.InCluster(d) {
			break
		}
		if name, ok := join(base, d); ok {
			names = append(names, name)
		}
	}
	return names
}

func indexOf(domains [][]byte, domain []byte) int {
	return slices.IndexFunc(domains, func(d []byte) bool { return bytes.Equal(d, domain) })
}

// host strips the port and protocol labels of an SRV name (RFC 2782) from base, the
// part of a name before its search domain.
func host(base []byte) []byte {
	for len(base) > 1 && base[1] == '_' {
		base = base[1+int(base[0]):]
	}
	return base
}

// lastLabel returns the last label of a base, with its length byte.
func lastLabel(base []byte) []byte {
	for int(base[0])+1 < len(base) {
		base = base[1+int(base[0]):]
	}
	return base
}

// join returns base.domain, unless that is too long.
func join(base, domain []byte) (name []byte, ok bool) {
	return slices.Concat(base, domain), len(base)+len(domain) <= dnswire.MaxNameLen
}

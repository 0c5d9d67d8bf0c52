package search

import (
	"bytes"
	"fmt"
	"slices"
	"strings"

	"github.com/dnsguard/dnsguard/internal/dnswire"
)

// Limits of a search list (kubelet's pkg/kubelet/network/dns: MaxDNSSearchPaths,
// DNS1123SubdomainMaxLength, MaxDNSSearchListChars) and of ndots (resolv.conf(5)).
const (
	maxDomains     = 32
	maxDomainChars = 253
	maxListChars   = 2048
	maxNDots       = 15
)

// List is the search configuration of a client's resolv.conf.
type List struct {
	// Domains are in the order in which they are tried.
	Domains [][]byte
	// NDots is the number of dots from which a name is first tried as given.
	NDots int
	// Expand is set if the client has opted in to expansion by the server.
	Expand bool
}

// Expansions returns the names to try, in order, for a name that does not exist as given. There are
// none if l is nil or has not opted in, if name has at least NDots dots, or if it ends in a search
// domain, which shows that the client searches by itself.
func (l *List) Expansions(name []byte) [][]byte {
	if l == nil || !l.Expand || isRoot(name) {
		return nil
	}
	dots := dnswire.LabelCount(name) - 1
	endsIn := func(domain []byte) bool { return dnswire.IsSubdomain(name, domain) }
	if dots >= l.NDots || slices.ContainsFunc(l.Domains, endsIn) {
		return nil
	}
	names := l.Names(name)
	return names[:len(names)-1] // the last is the name as given
}

func isRoot(name []byte) bool { return len(name) == 1 }

// Names returns the names that glibc tries for name, in order: as given last if it has
// fewer than NDots dots, and otherwise first. Names that would be too long are omitted.
func (l *List) Names(name []byte) [][]byte {
	base := name[:len(name)-1]
	var names [][]byte
	for _, d := range l.Domains {
		if len(base)+len(d) <= dnswire.MaxNameLen {
			names = append(names, slices.Concat(base, d))
		}
	}
	if dnswire.LabelCount(base)-1 >= l.NDots {
		return append([][]byte{name}, names...)
	}
	return append(names, name)
}

// searchLine applies kubelet's rules for the search line: it removes exact duplicates and
// enforces the limits above.
func searchLine(domains []string) []string {
	var list []string
	for _, d := range domains {
		if !slices.Contains(list, d) {
			list = append(list, d)
		}
	}
	list = list[:min(len(list), maxDomains)]
	list = slices.DeleteFunc(list, func(d string) bool { return len(d) > maxDomainChars })
	for len(strings.Join(list, " ")) > maxListChars {
		list = list[:len(list)-1]
	}
	return list
}

// parseDomains parses a search line as C libraries do, ignoring case, final dots and empty
// entries. A trailing root domain adds no name. ok is false for an invalid domain, and
// for the root before other domains: glibc tries the name as given there, while musl
// 1.2.3 sends a malformed query and fails.
func parseDomains(domains []string) (list [][]byte, ok bool) {
	rooted := false
	for _, d := range domains {
		if d == "" {
			continue
		}
		w, err := dnswire.ParseName(d)
		switch {
		case err != nil:
			return nil, false
		case isRoot(w):
			rooted = true
		case rooted:
			return nil, false
		case !slices.ContainsFunc(list, func(l []byte) bool { return bytes.Equal(l, w) }):
			list = append(list, w)
		}
	}
	return list, true
}

// DNSPolicy is a pod's dnsPolicy.
type DNSPolicy string

// The policies of the Kubernetes API.
const (
	ClusterFirst            DNSPolicy = "ClusterFirst"
	ClusterFirstWithHostNet DNSPolicy = "ClusterFirstWithHostNet"
	Default                 DNSPolicy = "Default"
	None                    DNSPolicy = "None"
)

// Pod holds the fields of a pod that determine its search list.
type Pod struct {
	Namespace   string
	HostNetwork bool
	DNSPolicy   DNSPolicy
	Searches    []string // dnsConfig.searches
	NDots       *int     // dnsConfig's option ndots
	Expand      bool     // see List.Expand
}

// Config holds the node's part of every search list.
type Config struct {
	ClusterDomain string   // cluster.local
	Domains       []string // the node's own search domains, after the cluster's three
	NDots         int      // for pods that do not set it; kubelet uses 5
}

// Policy derives search lists. It is immutable.
type Policy struct {
	cluster []byte // the cluster domain
	ndots   int
	// As kubelet writes them, without final dots:
	domain string   // the cluster's
	node   []string // the node's own search domains
}

// New returns the policy for a node, or an error for an invalid domain or ndots.
func New(c Config) (*Policy, error) {
	cluster, err := dnswire.ParseName(c.ClusterDomain)
	if err != nil {
		return nil, fmt.Errorf("cluster domain: %w", err)
	}
	p := &Policy{cluster: cluster, ndots: c.NDots}
	p.domain = strings.TrimSuffix(c.ClusterDomain, ".")
	if c.NDots < 0 || c.NDots > maxNDots {
		return nil, fmt.Errorf("ndots %d: must be from 0 to %d", c.NDots, maxNDots)
	}
	for _, d := range c.Domains {
		w, err := dnswire.ParseName(d)
		if err != nil || isRoot(w) {
			return nil, fmt.Errorf("search domain: %q is not a domain name below the root", d)
		}
		p.node = append(p.node, strings.TrimSuffix(d, "."))
	}
	return p, nil
}

// ListOf returns the search list that kubelet writes for a pod. It returns nil for a
// host-network pod, which shares its address with other clients, and if the list is
// empty, invalid or ambiguous.
func (p *Policy) ListOf(pod Pod) *List {
	if pod.HostNetwork {
		return nil
	}
	var domains []string
	l := &List{NDots: p.ndots, Expand: pod.Expand}
	switch pod.DNSPolicy {
	case ClusterFirst, ClusterFirstWithHostNet, "":
		ns, err := dnswire.ParseName(pod.Namespace)
		if err != nil || dnswire.LabelCount(ns) != 1 {
			return nil
		}
		domains = p.clusterDomains(pod.Namespace)
	case Default:
		// The pod inherits the host's resolv.conf, where ndots defaults to 1.
		domains = slices.Clone(p.node)
		l.NDots = 1
	case None:
		l.NDots = 1
	default:
		return nil
	}

	line := searchLine(append(domains, pod.Searches...))
	parsed, ok := parseDomains(line)
	if !ok || len(parsed) == 0 {
		return nil
	}
	l.Domains = parsed
	if pod.NDots != nil {
		if *pod.NDots < 0 {
			return nil // glibc reads a negative value as 15, and musl ignores it
		}
		l.NDots = min(*pod.NDots, maxNDots)
	}
	return l
}

// InCluster reports whether name is at or below the cluster domain.
func (p *Policy) InCluster(name []byte) bool { return dnswire.IsSubdomain(name, p.cluster) }

// clusterDomains returns the domains of a ClusterFirst pod: the cluster's
// three, then the node's own.
func (p *Policy) clusterDomains(namespace string) []string {
	svc := "svc." + p.domain
	return append([]string{namespace + "." + svc, svc, p.domain}, p.node...)
}

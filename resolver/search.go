package resolver

import (
	"net/netip"
	"slices"
	"time"

	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/resolver/cache"
	"github.com/dnsguard/dnsguard/resolver/search"
)

// Search holds the clients' search lists, for expansion and Explain.
type Search struct {
	Policy  *search.Policy
	Clients map[netip.Addr]*search.List // missing or nil if a client's list is unknown
}

func isAddress(qtype uint16) bool { return qtype == dnswire.TypeA || qtype == dnswire.TypeAAAA }

func (s *Search) anyExpands() bool {
	if s != nil {
		for _, list := range s.Clients {
			if list != nil && list.Expand {
				return true
			}
		}
	}
	return false
}

// mayExpand reports whether NXDOMAIN for name might be expanded for some client.
func (s *Settings) mayExpand(name []byte) bool {
	return s.expanding && !s.Search.Policy.InCluster(name)
}

// stepTimeout is how long after its arrival a query may start to wait for another flight.
// Without it, a pod with 32 slow search domains could keep a packet pending for minutes.
const stepTimeout = 2 * time.Second

// expansion is a walk along the search list on behalf of a client that does not search itself.
// Its steps are ordinary shared lookups. Only the CNAME is the client's own, and it is built for
// each response.
//
// The walk uses A queries whatever the client's type, and looks up that type at the name it finds.
// Some servers answer NXDOMAIN for other types of an existing name (RFC 4074 section 4.2), and
// A and AAAA must not lead to different hosts.
type expansion struct {
	original outcome       // NXDOMAIN for the name as given
	names    [][]byte      // the name as given, then the candidates
	step     int           // index in names of the current target
	ttl      time.Duration // the least remaining TTL of the steps so far
}

// expand takes the outcome for q's target. It either sets the next target and returns true, or
// leaves the final outcome in o.
func (q *query) expand(s *Settings, o *outcome, now time.Duration) (more bool) {
	if o.failed() {
		return false // skipping a step could resolve to the wrong host
	}
	if q.expansion == nil {
		if q.expansion = newExpansion(s, q, o, now); q.expansion == nil {
			return false
		}
		if q.target.Type != dnswire.TypeA {
			q.setTarget(q.expansion.names[0], dnswire.TypeA)
			return true
		}
	}
	x := q.expansion
	x.ttl = min(x.ttl, o.entry.ClientTTL(now))
	switch found := q.target.Type != dnswire.TypeA || exists(o.entry); {
	case !found && x.step+1 < len(x.names):
		x.step++
		q.setTarget(x.names[x.step], dnswire.TypeA)
		return true
	case !found || x.step == 0:
		*o = x.original
	case q.target.Type != q.header.Type:
		q.setTarget(x.names[x.step], q.header.Type)
		return true
	default:
		*o = outcome{entry: o.entry, source: o.source, truncated: o.truncated, aliased: true}
	}
	return false
}

// newExpansion returns nil unless the outcome for the name as given calls for an expansion.
func newExpansion(s *Settings, q *query, o *outcome, now time.Duration) *expansion {
	// A validating client (DO) would reject the unsigned CNAME.
	if !s.mayExpand(q.target.Name) || o.entry.Rcode() != dnswire.RcodeNXDomain || q.target.DO || !isAddress(q.target.Type) {
		return nil
	}
	names := s.Search.Clients[q.Client].Expansions(q.target.Name)
	if len(names) == 0 || exists(o.entry) {
		return nil
	}
	return &expansion{original: *o, names: slices.Insert(names, 0, slices.Clone(q.target.Name)), ttl: o.entry.ClientTTL(now)}
}

// exists reports whether an entry's name exists. After a CNAME, NXDOMAIN refers to the target
// (RFC 6604).
func exists(e cache.Entry) bool {
	return e.Rcode() != dnswire.RcodeNXDomain || e.Answers() > 0
}

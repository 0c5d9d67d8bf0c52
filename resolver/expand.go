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
	if s == nil {
		return false
	}
	for _, list := range s.Clients {
		if list != nil && list.Expand {
			return true
		}
	}
	return false
}

// mayExpand reports whether NXDOMAIN for name might be expanded for some client.
func (s *Settings) mayExpand(name []byte) bool {
	return s.expanding && !s.Search.Policy.InCluster(name)
}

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

// expand implements stateExpand.
func (r *Resolver) expand(s *Settings, q *query, answer outcome, now time.Duration) (state, outcome) {
	if q.expansion != nil {
		return q.continueExpansion(answer, now)
	}
	candidates := s.expansions(&q.target, answer.entry)
	if len(candidates) == 0 {
		return stateDone, answer
	}

	given := slices.Clone(q.target.Name)
	q.expansion = &expansion{
		original: answer,
		names:    slices.Insert(candidates, 0, given),
		ttl:      stepTTL(answer, now),
	}
	if q.target.Type != dnswire.TypeA {
		q.target.set(given, dnswire.TypeA) // only NXDOMAIN for type A shows that the name does not exist
		return stateCache, outcome{}
	}
	return q.continueExpansion(answer, now)
}

// stepTTL returns for how long a client may rely on the answer for one step.
func stepTTL(answer outcome, now time.Duration) time.Duration {
	if answer.source == SourceStale {
		return time.Second // RFC 8767 section 4 requires a TTL above 0
	}
	return answer.entry.ClientTTL(now)
}

// expansions returns the names to try after t has got the answer e, or none.
func (s *Settings) expansions(t *target, e cache.Entry) [][]byte {
	if !s.mayExpand(t.Name) || t.Class != dnswire.ClassIN || !isAddress(t.Type) || !deniesName(e) {
		return nil
	}
	if t.DO {
		return nil // a validating client would reject the unsigned CNAME
	}
	return s.Search.Clients[t.Client].Expansions(t.Name)
}

// continueExpansion takes the answer for the current name, and either sets the next target or ends
// the query.
func (q *query) continueExpansion(answer outcome, now time.Duration) (state, outcome) {
	x := q.expansion
	x.ttl = min(x.ttl, stepTTL(answer, now))
	absent := q.target.Type == dnswire.TypeA && deniesName(answer.entry)
	lastName := x.step == len(x.names)-1

	switch {
	case absent && lastName:
		return stateDone, x.original
	case absent:
		x.step++
		q.target.set(x.names[x.step], dnswire.TypeA)
		return stateCache, outcome{}
	case x.step == 0: // the name as given exists, although the client's type got NXDOMAIN
		return stateDone, x.original
	case q.target.Type != q.header.Type:
		q.target.set(x.names[x.step], q.header.Type)
		return stateCache, outcome{}
	default:
		answer.expanded = true
		answer.subnet = nil // its scope is not that of the CNAME
		return stateDone, answer
	}
}

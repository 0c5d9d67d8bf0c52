package freshness

import (
	"github.com/dnsguard/dnsguard/internal/kube"
	"github.com/dnsguard/dnsguard/resolver/search"
)

// Cut returns the NXDOMAIN cut of a name (see [search.ClusterName.Cut]), or nil if it has none or either
// is excepted. The watch need not be current: it only suggests what to query.
func (t *Tracker) Cut(name []byte) []byte {
	rules := t.rules.Load()
	n := rules.parse(name)
	s, _ := t.serviceOf(n)
	cut := n.Cut(summarize(s))
	if cut == nil || rules.excepts(name) || rules.excepts(cut) {
		return nil
	}
	return cut
}

func summarize(s kube.Service) search.Service {
	return search.Service{Absent: s.Type == kube.ServiceAbsent, ClusterIPs: s.ClusterIPs}
}

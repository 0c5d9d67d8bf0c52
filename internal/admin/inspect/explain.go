//go:build linux

package inspect

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/dnsguard/dnsguard/internal/intercept"
	"github.com/dnsguard/dnsguard/internal/intercept/access"
	"github.com/dnsguard/dnsguard/internal/kube"
	"github.com/dnsguard/dnsguard/resolver"
	"github.com/dnsguard/dnsguard/resolver/search"
)

// explainTimeout bounds Explain, which may walk a long search list against an unresponsive
// upstream.
const explainTimeout = 30 * time.Second

// Explanation is the trace of one lookup.
type Explanation struct {
	// A denied pod's lookup is not traced, so this has only the question.
	resolver.Explanation

	// Access is the [access.Verdict] of the client. It is empty unless that is an intercepted pod.
	Access string `json:"access,omitempty"`
	// NotCached says why the client's queries do not come to dnsguard, if that is known.
	NotCached string `json:"notCached,omitempty"`
	// ResolvConf says what is unusual about the client's resolv.conf, if anything.
	ResolvConf string `json:"resolvConf,omitempty"`
	// Outage says what happens to the pod's queries while an outage makes its probes inconclusive.
	Outage string `json:"outage,omitempty"`
}

// The values of Explanation.Outage.
const (
	OutageServed    = "served"
	OutageCacheOnly = "cache-only"
	OutageBypassed  = "bypassed"
)

// ErrNoUpstream means that queries cannot be forwarded yet.
var ErrNoUpstream = errors.New("no upstream is known yet")

// Explain traces the lookup of a name and a record type, such as "AAAA". It uses the search list of
// client, which [State.ParseClient] resolves, or else that of a pod in namespace. Both may be
// empty. Bad arguments yield a [*ClientError] or a [*resolver.ArgumentError]; see also
// [ErrNoUpstream].
func (s *State) Explain(ctx context.Context, name, qtype, client, namespace string) (*Explanation, error) {
	if client != "" && namespace != "" {
		return nil, &resolver.ArgumentError{Problem: "client and namespace are mutually exclusive"}
	}
	addr, err := s.ParseClient(client)
	if err != nil {
		return nil, err
	}
	if s.NoUpstream != nil { // the lookup would fail, and clients would get that failure from the cache
		return nil, fmt.Errorf("%w: %w", ErrNoUpstream, s.NoUpstream)
	}

	x := new(Explanation)
	x.ResolvConf = describeResolvConf(s.Cluster.Clients[addr])
	x.NotCached = s.notCached(addr)
	if x.NotCached == "" {
		x.Access, x.Outage = s.access(addr)
	}
	if x.Access == access.Denied.String() {
		x.Name = name
		x.Type = qtype
		x.Client = addr.String()
		return x, nil
	}

	ctx, cancel := context.WithTimeout(ctx, explainTimeout)
	defer cancel()
	traced, err := s.Resolver.Explain(ctx, name, qtype, addr, namespace)
	if err != nil {
		return nil, err
	}
	x.Explanation = *traced
	return x, nil
}

// notCached returns Explanation.NotCached for a client.
func (s *State) notCached(addr netip.Addr) string {
	client := s.Cluster.Clients[addr]
	switch {
	case s.Interceptor == nil || !addr.IsValid():
		return ""
	case s.Interceptor.Status().State == intercept.Off:
		return "interception is off on this node; status says why"
	case client.Excluded():
		return "the pod or its namespace has opted out with the annotation " + kube.InterceptAnnotation
	case slices.ContainsFunc(s.Config.Intercept.Exclude, func(p netip.Prefix) bool { return p.Contains(addr) }):
		return "its address is in intercept.exclude"
	default:
		return ""
	}
}

// describeResolvConf returns Explanation.ResolvConf.
func describeResolvConf(c kube.Client) string {
	switch policy := search.DNSPolicy(c.DNSPolicy); {
	case c.HostNetwork:
		return "not known, because all host-network pods share the node's address. " +
			"They query kube-dns only with dnsPolicy: ClusterFirstWithHostNet, or if the node does"
	case policy == search.Default:
		return "the node's, because of dnsPolicy: Default. The pod queries kube-dns only if the node does"
	case policy == search.None:
		return "from the pod's dnsConfig, because of dnsPolicy: None. The pod queries only the nameservers there"
	default:
		return ""
	}
}

// access returns Explanation.Access and Explanation.Outage for a client.
func (s *State) access(client netip.Addr) (verdict, outage string) {
	if !client.IsValid() || s.Interceptor == nil || s.Cluster.Clients[client].HostNetwork {
		return "", ""
	}
	matches := s.selectAddr(client)
	selected := func(addr netip.Addr) bool { return matches(addr, s.Cluster.Clients[addr].Pod()) }

	probed := s.Interceptor.CheckAccess(selected)
	if probed == access.Denied && s.EBPFDataplane != "" {
		// An eBPF dataplane may deliver the replies to probes where dnsguard does not see them.
		probed = access.Unknown
	}

	act, inOutage := s.Interceptor.OutageAction(selected)
	switch {
	case probed != access.Unknown || !inOutage:
		return probed.String(), ""
	case act == access.Serve:
		return access.Allowed.String(), OutageServed
	case act == access.ServeCached:
		return access.Unknown.String(), OutageCacheOnly
	default:
		return access.Unknown.String(), OutageBypassed
	}
}

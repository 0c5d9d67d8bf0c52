//go:build linux

package inspect

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"github.com/dnsguard/dnsguard/internal/intercept/access"
	"github.com/dnsguard/dnsguard/resolver"
)

// explainTimeout bounds Explain, which may walk a long search list against an unresponsive upstream.
const explainTimeout = 30 * time.Second

// Explanation is the trace of one lookup.
type Explanation struct {
	// A denied pod's lookup is not traced, so this has only the question.
	resolver.Explanation

	// Access is the [access.Verdict] of the client. It is empty unless that is a pod.
	Access string `json:"access,omitempty"`
}

// ErrNoUpstream means that queries cannot be forwarded yet.
var ErrNoUpstream = errors.New("no upstream is known yet")

// Explain traces the lookup of a name and a record type, such as "AAAA". It uses the search list of
// client, which [State.ParseClient] resolves, or else that of a pod in namespace. Both may be empty. Bad
// arguments yield a [*ClientError] or a [*resolver.ArgumentError]; see also [ErrNoUpstream].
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

	x := &Explanation{Access: s.access(addr)}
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

// access returns Explanation.Access for a client.
func (s *State) access(client netip.Addr) string {
	if !client.IsValid() || s.Interceptor == nil || s.Cluster.Clients[client].HostNetwork {
		return ""
	}
	selected := s.selectAddr(client)
	verdict := s.Interceptor.CheckAccess(func(addr netip.Addr) bool {
		return selected(addr, s.Cluster.Clients[addr].Pod())
	})
	if verdict == access.Denied && s.EBPFDataplane != "" {
		// An eBPF dataplane may deliver the replies to probes where dnsguard does not see them.
		verdict = access.Unknown
	}
	return verdict.String()
}

package admin

import (
	"context"
	"errors"
	"net/http"
	"net/netip"
	"time"

	"github.com/dnsguard/dnsguard/internal/intercept/access"
	"github.com/dnsguard/dnsguard/resolver"
)

// explainTimeout bounds /explain, which may walk a long search list against an unresponsive upstream.
const explainTimeout = 30 * time.Second

// Explanation is the response of /explain.
type Explanation struct {
	// A denied pod's lookup is not traced, so this has only the question.
	resolver.Explanation

	// Access is the [access.Verdict] of the client. It is empty unless that is a pod.
	Access string `json:"access,omitempty"`
}

// explain responds with an [Explanation]. Its parameters are name, type, and either client or namespace.
func (srv *Server) explain(w http.ResponseWriter, r *http.Request) {
	q, now := r.URL.Query(), srv.state.Load()
	if q.Get("client") != "" && q.Get("namespace") != "" {
		http.Error(w, "client and namespace are mutually exclusive", http.StatusBadRequest)
		return
	}
	client, err := now.parseClient(q.Get("client"))
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	if now.NoUpstream != nil { // the failure would be cached
		http.Error(w, "no upstream is known yet: "+now.NoUpstream.Error(), http.StatusServiceUnavailable)
		return
	}
	x := Explanation{Access: now.access(client)}
	if x.Access == access.Denied.String() {
		x.Name, x.Type, x.Client = q.Get("name"), q.Get("type"), client.String()
		writeJSON(w, x)
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), explainTimeout)
	defer cancel()
	traced, err := now.Resolver.Explain(ctx, q.Get("name"), q.Get("type"), client, q.Get("namespace"))
	switch _, invalid := errors.AsType[*resolver.ArgumentError](err); {
	case invalid:
		http.Error(w, err.Error(), http.StatusBadRequest)
	case err != nil:
		http.Error(w, err.Error(), http.StatusInternalServerError)
	default:
		x.Explanation = *traced
		writeJSON(w, x)
	}
}

// access returns Explanation.Access for a client.
func (s *State) access(client netip.Addr) string {
	if !client.IsValid() || s.Interceptor == nil || s.Cluster.Clients[client].HostNetwork {
		return ""
	}
	selected := s.clientFilter(client.String())
	verdict := s.Interceptor.CheckAccess(func(pod netip.Addr) bool { return selected(pod, s.Cluster.Clients[pod].Pod()) })
	if verdict == access.Denied && s.EBPFDataplane != "" { // the replies may have been missed
		verdict = access.Unknown
	}
	return verdict.String()
}

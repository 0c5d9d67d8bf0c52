package admin

import (
	"fmt"
	"net/http"

	"github.com/dnsguard/dnsguard/internal/dnswire"
)

// flush invalidates the zone in the parameter "name", in the daemon and in the kernel. That includes
// its NXDOMAIN cut, which would otherwise deny the name again without a query.
func (srv *Server) flush(w http.ResponseWriter, r *http.Request) {
	zone, err := dnswire.ParseName(r.URL.Query().Get("name"))
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	resolver := srv.state.Load().Resolver
	cut := string(resolver.Cut(zone))
	removed := resolver.Invalidate(func(name string) bool { return name == cut || dnswire.IsSubdomain([]byte(name), zone) })
	srv.opts.Log.Info("cache flushed", "zone", dnswire.NameString(zone), "entries", removed)
	fmt.Fprintln(w, "cache entries removed:", removed)
}

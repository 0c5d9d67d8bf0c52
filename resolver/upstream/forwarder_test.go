package upstream

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/google/go-cmp/cmp"
	"github.com/miekg/dns"
)

func TestNewRejectsInvalidRoutes(t *testing.T) {
	servers := []Server{{Addr: addr(0)}}
	for want, r := range map[string]Route{
		"one server":        {Zones: []string{"."}},
		"not a domain name": {Zones: []string{"a..b"}, Servers: servers},
		"listed twice":      {Zones: []string{"a", "A."}, Servers: servers},
		"cluster domain":    {Zones: []string{"."}, Servers: []Server{{addr(0), true}}},
	} {
		if _, err := New(Config{Routes: []Route{r}}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error with %q", err, want)
		}
	}
}

func TestRouting(t *testing.T) {
	service, stub := listen(t, respond), listen(t, respond)
	f := mustNew(t, Config{ClusterDomain: "cluster.local", Routes: []Route{
		{Zones: []string{"example"}, Servers: []Server{{service, true}}},
		{Zones: []string{"corp.example"}, Servers: []Server{{Addr: stub}}},
	}})
	for name, viaService := range map[string]bool{"notcorp.example": true, "corp.example": false, "db.corp.example": false} {
		resp, err := f.Exchange(t.Context(), query(name))
		if err != nil || (resp.Server == service) != viaService || f.ViaService(query(name).Name) != viaService {
			t.Errorf("%s: got %v, %v; want the Service: %v", name, resp.Server, err, viaService)
		}
	}
	if _, err := f.Exchange(t.Context(), query("org")); err == nil || err.Error() != "upstream: no servers" {
		t.Errorf("name without a route: got %v", err)
	}
}

func TestStats(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newServers(t, Auto, script(reject, servfail, truncate, healthy))
		n.expect(external, "NOERROR", 3*ms)
		_, probes := n.drain()
		got := n.Stats()
		want := Stats{Retries: 1, Resends: 1, Rescued: 1, Fallbacks: 1, Paths: []PathStats{
			{Server: addr(0), Transport: UDP, Up: true, RTT: ms, ExternalRTT: ms, Queries: 3 + uint64(probes), Failures: [numReasons]uint64{Network: 1, Rcode: 1}},
			{Server: addr(0), Transport: TCP, Up: true, ExternalRTT: ms, Queries: 1},
		}}
		for _, transport := range []Transport{UDP, UDP, TCP} {
			want.Paths[transport].Latency.Observe(ms)
		}
		if diff := cmp.Diff(want, got, cmp.Comparer(func(a, b PathStats) bool { return a == b })); diff != "" {
			t.Error(diff)
		}
	})
}

func TestEDEOmitsTheSourcePort(t *testing.T) {
	e := &Error{Reason: Network, Server: addr(1), Err: errors.New("read udp 192.0.2.100:40000")}
	if code, text := e.EDE(); code != dns.ExtendedErrorCodeNetworkError || text != "upstream 192.0.2.1:53: network" {
		t.Errorf("got %d, %q", code, text)
	}
}

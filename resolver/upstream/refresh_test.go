package upstream_test

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/resolver"
	"github.com/dnsguard/dnsguard/resolver/cache"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

// All 100 addresses of a name change. The client has a large buffer, and retries over TCP.
func TestLargeAnswerIsRefreshed(t *testing.T) {
	const ms = time.Millisecond
	const large = "large.example."
	for name, tt := range map[string]struct {
		udp, tcp time.Duration
		outdated int // how many of the first lookups may be
	}{
		"slow TCP":             {0, 400 * ms, 0},
		"round trip of 280 ms": {280 * ms, 560 * ms, 0},
		"round trip of 400 ms": {400 * ms, 800 * ms, 1}, // the stale timer fires during the second fetch
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var generation atomic.Int32
				r := newResolver(t, upstream.NewDistantServer(t, tt.udp, tt.tcp, func(m *dns.Msg) {
					if m.Question[0].Name != large {
						return
					}
					header := dns.RR_Header{Name: large, Rrtype: dns.TypeA, Class: dns.ClassINET, Ttl: 5}
					m.Answer = nil
					for i := range byte(100) {
						m.Answer = append(m.Answer, &dns.A{Hdr: header, A: net.IP{10, 0, byte(generation.Load()), i}})
					}
				}))
				lookUp(t, r, large, resolver.UDP)
				generation.Store(1)

				for i := range 5 {
					next := time.After(15 * time.Second)
					for j := range 30 { // small answers give the retransmission timeout its usual value
						lookUp(t, r, fmt.Sprintf("n%d-%d.example.", i, j), resolver.UDP)
					}
					<-next
					records := lookUp(t, r, large, resolver.UDP)
					if len(records) != 100 {
						t.Fatalf("lookup %d has %d addresses, want 100", i+1, len(records))
					}
					if addr := records[0].(*dns.A).A; addr[2] != 1 && i >= tt.outdated {
						t.Errorf("lookup %d has the outdated address %v", i+1, addr)
					}
				}
			})
		})
	}
}

func newResolver(t *testing.T, f *upstream.Forwarder) *resolver.Resolver {
	t.Helper()
	c, err := cache.New(8 << 20)
	if err != nil {
		t.Fatal(err)
	}
	r, err := resolver.New(c, resolver.Settings{
		Forwarder:   f,
		CachePolicy: cache.Fixed(cache.TTLPolicy{Positive: time.Minute, Stale: time.Hour}),
		Limits:      resolver.Limits{InFlight: 100, InFlightPerClient: 10},
		StaleAfter:  1200 * time.Millisecond, // the daemon's default
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = r.Shutdown(t.Context()) }) // already cancelled
	return r
}

// lookUp returns the answer section for name, after a retry over TCP if necessary.
func lookUp(t *testing.T, r *resolver.Resolver, name string, transport resolver.Transport) []dns.RR {
	t.Helper()
	query, err := new(dns.Msg).SetQuestion(name, dns.TypeA).SetEdns0(4096, false).Pack()
	if err != nil {
		t.Fatal(err)
	}
	reply := make(chan []byte, 1)
	respond := resolver.ResponderFunc(func(res resolver.Result) bool {
		reply <- slices.Clone(res.Msg)
		return true
	})
	req := resolver.Request{
		Msg:       query,
		Client:    netip.MustParseAddr("10.244.0.7"),
		Transport: transport,
		Defer:     func() resolver.Responder { return respond },
	}
	if res := r.Resolve(&req, nil); res.Action != resolver.Pending {
		respond(res)
	}

	var m dns.Msg
	if err := m.Unpack(<-reply); err != nil {
		t.Fatal(err)
	}
	if m.Truncated && transport == resolver.UDP {
		return lookUp(t, r, name, resolver.TCP)
	}
	return m.Answer
}

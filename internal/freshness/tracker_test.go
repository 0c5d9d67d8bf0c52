package freshness

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/internal/kube"
	"github.com/dnsguard/dnsguard/resolver/cache"
)

// fakeWatch is the state of a watch with a few Services in the namespace shop.
type fakeWatch string

const (
	current  fakeWatch = "current"
	failing  fakeWatch = "failing"
	unsynced fakeWatch = "unsynced"
)

func (w fakeWatch) ServicesAge() time.Duration {
	if w == current {
		return 0
	}
	return time.Minute
}

func (w fakeWatch) Service(name kube.Name) (kube.Service, bool) {
	s, ok := map[string]kube.Service{
		"shop/cart": {Type: kube.ServiceClusterIP, ClusterIPs: []netip.Addr{netip.MustParseAddr("10.96.7.5")}},
		"shop/db":   {Type: kube.ServiceHeadless},
		"shop/ext":  {Type: kube.ServiceExternalName, ExternalName: "api.example"},

		"shop/to-db":    {Type: kube.ServiceExternalName, ExternalName: "db.shop.svc.cluster.local"},
		"shop/to-pod":   {Type: kube.ServiceExternalName, ExternalName: "db-0.db.shop.svc.prod.example."},
		"shop/to-alias": {Type: kube.ServiceExternalName, ExternalName: "to-db.shop.svc.cluster.local"},
		"shop/loop":     {Type: kube.ServiceExternalName, ExternalName: "loop.shop.svc.cluster.local"},
	}[name.String()]
	if w == unsynced {
		s = kube.Service{}
	} else if !ok {
		s.Type = kube.ServiceAbsent
	}
	return s, w == current
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func wire(name string) []byte { return must(dnswire.ParseName(name)) }

func clusterName(prefix string) []byte { return wire(prefix + ".cluster.local") }

// zones has a second zone, and a namespace that another server block takes.
var zones = Zones{
	string(wire("cluster.local")):            string(wire("cluster.local")),
	string(wire("prod.example")):             string(wire("prod.example")),
	string(wire("remote.svc.cluster.local")): "",
}

var rules = Rules{Zones: zones}

// parseResponse returns the arguments of Lifetime. name is under cluster.local, unless it ends in a
// dot. response is NXDOMAIN, or records without TTL, where @ is the name.
func parseResponse(name string, qtype uint16, response string) (m *dns.Msg, chain [][]byte) {
	if !dns.IsFqdn(name) {
		name += ".cluster.local."
	}
	m = new(dns.Msg).SetQuestion(name, qtype)
	chain = [][]byte{wire(name)}
	for record := range strings.SplitSeq(strings.ReplaceAll(response, "@", name), "; ") {
		switch record {
		case "":
		case "NXDOMAIN":
			m.Rcode = dns.RcodeNameError
		default:
			m.Answer = append(m.Answer, must(dns.NewRR(record)))
			if cname, ok := m.Answer[len(m.Answer)-1].(*dns.CNAME); ok {
				chain = append(chain, wire(cname.Target))
			}
		}
	}
	return m, chain
}

func TestLifetime(t *testing.T) {
	const (
		ttl, short, held = 5, 2, 30
		a, aaaa          = dns.TypeA, dns.TypeAAAA
		cart, ext        = "cart.shop.svc.cluster.local.", "ext.shop.svc.cluster.local."
	)
	for _, tt := range []struct {
		watch    fakeWatch
		name     string
		qtype    uint16
		response string
		want     time.Duration
	}{
		{current, "cart.shop.svc", a, "@ A 10.96.7.5", held},
		{current, "cart.shop.svc", aaaa, "", held},
		{current, "cart.shop.svc.prod.example.", a, "@ A 10.96.7.5", held},
		{current, "missing.shop.svc", a, "NXDOMAIN", held},
		{current, "api.example.com.shop.svc", aaaa, "NXDOMAIN", held},
		{current, "api.example.com", a, "NXDOMAIN", held},
		{current, "db.shop.x\x03svc", a, "NXDOMAIN", held}, // not under svc

		// Contradictions.
		{current, "cart.shop.svc", a, "@ A 10.96.7.4", short},
		{current, "cart.shop.svc", a, "@ A 10.96.7.5; @ A 10.96.7.4", short},
		{current, "cart.shop.svc", a, "", short},
		{current, "cart.shop.svc", aaaa, "@ AAAA fd00::1", short},
		{current, "cart.shop.svc", aaaa, "NXDOMAIN", short},
		{current, "cart.shop.svc", a, "@ CNAME api.example.; api.example. A 10.96.7.5", short},
		{current, "missing.shop.svc", a, "@ A 10.96.7.4", short},
		{current, "missing.shop.svc", aaaa, "", short},
		{current, "ext.shop.svc", a, "@ CNAME old.example.; old.example. A 192.0.2.1", short},
		{current, "ext.shop.svc", a, "NXDOMAIN", short},
		{current, "www.example.", a, "@ CNAME " + cart + "; " + cart + " A 10.96.7.4", short},

		// What the watch cannot confirm.
		{current, "db.shop.svc", a, "@ A 10.244.0.7", short},
		{current, "db.shop.svc", a, "NXDOMAIN", short},
		{current, "db-0.db.shop.svc", a, "@ A 10.244.0.7", short},
		{current, "db-0.db.shop.svc.prod.example.", a, "@ A 10.244.0.7", short},
		{current, "10-244-0-7.cart.shop.svc", a, "NXDOMAIN", short},
		{current, "cart.shop.svc", dns.TypeSRV, "@ SRV 0 0 80 " + cart, short},
		{current, "ext.shop.svc", aaaa, "@ CNAME api.example.", short},
		{failing, "cart.shop.svc", a, "@ A 10.96.7.5", short},
		{failing, "missing.shop.svc", a, "NXDOMAIN", short},
		{unsynced, "cart.shop.svc", a, "@ A 10.96.7.5", short},

		// The TTL applies.
		{current, "ext.shop.svc", a, "@ CNAME api.example.; api.example. A 192.0.2.1", ttl},
		{current, "www.example.", a, "@ CNAME " + cart + "; " + cart + " A 10.96.7.5", ttl},
		{current, "cart.shop.svc", dns.TypeTXT, "", ttl},
		{current, "10-244-0-7.shop.pod", a, "NXDOMAIN", ttl},
		{current, "shop.svc", a, "NXDOMAIN", ttl},
		{current, "static", a, "@ A 192.0.2.1", ttl},
		{current, "missing.remote.svc", a, "NXDOMAIN", ttl},
		{current, "missing.shop.svc.other.example.", a, "NXDOMAIN", ttl},
		{failing, "api.example.com", a, "NXDOMAIN", ttl},
	} {
		m, chain := parseResponse(tt.name, tt.qtype, tt.response)
		if got, replaced := New(tt.watch, rules).Lifetime(chain, m, ttl*time.Second); got != tt.want*time.Second || replaced != (tt.want != ttl) {
			t.Errorf("%q %s: %q, watch %s: got %v, %v; want %d s", tt.name, dns.TypeToString[tt.qtype], tt.response, tt.watch, got, replaced, tt.want)
		}
	}
	if got := New(current, rules).ExternalName(wire(ext)); string(got) != string(wire("api.example")) {
		t.Errorf("ExternalName = %q", got)
	}
}

// CoreDNS caches prod.example, but not cluster.local.
func TestHeadlessLifetime(t *testing.T) {
	const (
		a, aaaa = dns.TypeA, dns.TypeAAAA
		db      = "db.shop.svc.cluster.local."
		viaDB   = "@ CNAME " + db + "; " + db + " A 10.244.0.7"
	)
	uncached := Rules{Zones: zones, Uncached: dnswire.Zones[bool]{string(wire("cluster.local")): true}}
	for _, tt := range []struct {
		watch     fakeWatch
		name      string
		qtype     uint16
		response  string
		wantBurst bool // otherwise CoreDNS's cache must make no difference
	}{
		{current, "db.shop.svc", a, "@ A 10.244.0.7", true},
		{current, "db.shop.svc", a, "NXDOMAIN", true},
		{current, "db.shop.svc", aaaa, "", true},
		{current, "db-0.db.shop.svc", a, "@ A 10.244.0.7", true},
		{current, "db-0.db.shop.svc", a, "NXDOMAIN", true},
		{current, "_sql._tcp.db.shop.svc", dns.TypeSRV, "@ SRV 0 0 5432 db-0." + db, true},
		{failing, "db.shop.svc", a, "@ A 10.244.0.7", true},

		// Without a ready pod, CoreDNS omits the CNAME.
		{current, "to-db.shop.svc", a, viaDB, true},
		{current, "to-db.shop.svc", a, "", true},
		{current, "to-pod.shop.svc", a, "", true},
		{current, "to-alias.shop.svc", a, "", true},

		// CoreDNS caches the queried name.
		{current, "db.shop.svc.prod.example.", a, "@ A 10.244.0.7", false},
		{current, "to-db.shop.svc.prod.example.", a, viaDB, false},
		{current, "www.example.", a, viaDB, false},

		// No known headless Service.
		{unsynced, "db.shop.svc", a, "@ A 10.244.0.7", false},
		{current, "missing.shop.svc", a, "@ A 10.244.0.7", false},
		{current, "missing.shop.svc", a, "NXDOMAIN", false},
		{current, "cart.shop.svc", a, "@ A 10.96.7.5", false},
		{failing, "cart.shop.svc", a, "@ A 10.96.7.5", false},
		{current, "cart-0.cart.shop.svc", a, "@ A 10.244.0.7", false},
		{current, "ext.shop.svc", a, "", false},
		{current, "loop.shop.svc", a, "", false},
		{current, "db-0.to-db.shop.svc", a, "NXDOMAIN", false},
	} {
		m, chain := parseResponse(tt.name, tt.qtype, tt.response)
		for _, ttl := range []time.Duration{time.Second, 30 * time.Second} {
			want, wantReplaced := New(tt.watch, rules).Lifetime(chain, m, ttl)
			if tt.wantBurst {
				want = 100 * time.Millisecond
				wantReplaced = true // clients get CoreDNS's TTL
			}
			if got, replaced := New(tt.watch, uncached).Lifetime(chain, m, ttl); got != want || replaced != wantReplaced {
				t.Errorf("%+v, TTL %v: got %v, %v; want %v, %v", tt, ttl, got, replaced, want, wantReplaced)
			}
		}
	}
}

func TestStaleLimit(t *testing.T) {
	for _, tt := range []struct {
		watch fakeWatch
		name  string
		want  time.Duration
	}{
		{current, "cart.shop.svc", time.Hour},
		{current, "missing.shop.svc", time.Hour},
		{current, "db.shop.svc", headlessStale},
		{failing, "db-0.db.shop.svc", headlessStale},
		{unsynced, "cart.shop.svc", headlessStale},
		{unsynced, "shop.svc", time.Hour},
	} {
		if got := New(tt.watch, rules).LimitName(clusterName(tt.name), cache.TTLPolicy{Stale: time.Hour}); got != (cache.TTLPolicy{Stale: tt.want}) {
			t.Errorf("%q, watch %s: got %v, want stale for %v", tt.name, tt.watch, got, tt.want)
		}
	}
}

func TestLimitData(t *testing.T) {
	limits := cache.TTLPolicy{Stale: time.Hour, OutageStale: 24 * time.Hour}
	pods := cache.TTLPolicy{Stale: 5 * time.Minute, OutageStale: time.Hour}
	for _, tt := range []struct {
		watch fakeWatch
		name  string
		want  cache.TTLPolicy
	}{
		{current, "cart.shop.svc", limits},
		{current, "_http._tcp.cart.shop.svc", limits},
		{current, "ext.shop.svc", limits},
		{current, "10-0-0-1.shop.pod", limits},
		{current, "cart-0.cart.shop.svc", pods},
		{current, "db.shop.svc", pods},
		{current, "_sql._tcp.db.shop.svc", pods},
		{failing, "db-0.db.shop.svc", pods},
		{failing, "missing.shop.svc", pods},
		{unsynced, "cart.shop.svc", pods},
	} {
		if got := New(tt.watch, rules).LimitData(clusterName(tt.name), limits); got != tt.want {
			t.Errorf("%q, watch %s: got %v, want %v", tt.name, tt.watch, got, tt.want)
		}
	}
}

func TestChanged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tracker, start := New(current, rules), time.Now()
		var calls []string
		go tracker.Run(t.Context(), func(match func(string) bool) int {
			call := time.Since(start).String()
			for _, name := range []string{"cart.shop", "_http._tcp.cart.shop", "cart.other", "shop", "s0.shop", "s999.shop"} {
				if match(string(clusterName(name + ".svc"))) {
					call += " " + name
				}
			}
			calls = append(calls, call)
			return 0
		})
		tracker.Changed(kube.Name{Namespace: "shop", Name: "cart"})
		synctest.Wait()
		for i := range 1000 {
			tracker.Changed(kube.Name{Namespace: "shop", Name: fmt.Sprint("s", i)})
		}

		time.Sleep(11 * time.Second)
		tracker.Changed(kube.Name{Namespace: "other", Name: "cart"})
		synctest.Wait()
		want := []string{"0s cart.shop _http._tcp.cart.shop", "1s s0.shop s999.shop", "11s cart.other"}
		if diff := cmp.Diff(want, calls); diff != "" {
			t.Errorf("invalidations (-want +got):\n%s", diff)
		}
	})
}

func TestLifetimeFollowsShortTTLs(t *testing.T) {
	m := new(dns.Msg).SetRcode(new(dns.Msg).SetQuestion("missing.cluster.local.", dns.TypeA), dns.RcodeNameError)
	for ttl, want := range map[time.Duration]time.Duration{1: 6, 5: 30, 20: 30, 60: 60} {
		if got, _ := New(current, rules).Lifetime([][]byte{wireName(m.Question[0].Name)}, m, ttl*time.Second); got != want*time.Second {
			t.Errorf("TTL %d: got %v, want %d s", ttl, got, want)
		}
	}
}

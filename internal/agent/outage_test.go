//go:build linux

package agent

import (
	"context"
	"net"
	"net/netip"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/internal/freshness"
	"github.com/dnsguard/dnsguard/internal/health"
	"github.com/dnsguard/dnsguard/internal/kube"
	"github.com/dnsguard/dnsguard/internal/settings"
	"github.com/dnsguard/dnsguard/resolver"
	"github.com/dnsguard/dnsguard/resolver/cache"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

// lastServices is a watch that has lost the API server.
type lastServices map[string]kube.Service

func (s lastServices) Service(name kube.Name) (_ kube.Service, current bool) {
	return s[name.Name], false
}

func (lastServices) ServicesAge() time.Duration { return time.Hour }

// fakeDNS stands for the forwarder and kube-dns. While it is healthy, every name has an IPv4
// address.
type fakeDNS struct {
	monitor *health.Monitor
	state   atomic.Value // the true health.State
}

func (f *fakeDNS) Down([]byte) bool             { return f.monitor.State().Down() }
func (f *fakeDNS) ServiceDown() bool            { return f.monitor.State().Down() }
func (*fakeDNS) LikelyToFail([]byte) bool       { return false }
func (*fakeDNS) ServiceAgrees([]byte) bool      { return true }
func (*fakeDNS) ViaService([]byte) bool         { return true }
func (*fakeDNS) Throttled(netip.Addr, int) bool { return false }

func (f *fakeDNS) probe(_ context.Context, _ upstream.Path, name []byte, _ uint16) (rcode uint16, err error) {
	switch state := f.state.Load(); {
	case state == health.Outage:
		return 0, syscall.ECONNREFUSED
	case state == health.Unsynced && dns.IsSubDomain("svc.cluster.local.", dnswire.NameString(name)):
		return dns.RcodeServerFailure, nil
	}
	return dns.RcodeSuccess, nil
}

func (f *fakeDNS) Exchange(ctx context.Context, q upstream.Query) (upstream.Response, error) {
	rcode, err := f.probe(ctx, upstream.Path{}, q.Name, q.Type)
	if err != nil || rcode != dns.RcodeSuccess {
		f.monitor.SuspectService()
		f.monitor.SuspectUnsynced()
		return upstream.Response{Rcode: int(rcode)}, err
	}
	name := dnswire.NameString(q.Name)
	m := new(dns.Msg).SetQuestion(name, q.Type)
	if q.Type == dns.TypeA {
		header := dns.RR_Header{Name: name, Rrtype: q.Type, Class: q.Class, Ttl: 5}
		m.Answer = []dns.RR{&dns.A{Hdr: header, A: net.IPv4(192, 0, 2, 1)}}
	}
	wire, err := m.Pack()
	return upstream.Response{Wire: wire, Positive: m.Answer != nil}, err
}

// withFakeDNS returns an agent that has only the components which decide on stale answers.
func withFakeDNS(t *testing.T, configuration string) (*agent, *fakeDNS) {
	t.Helper()
	clusterIPs := []netip.Addr{netip.MustParseAddr("192.0.2.1")}
	cluster := &kube.State{DNS: &kube.DNSService{ClusterIPs: clusterIPs}}
	s, err := settings.Build(parse(t, configuration), cluster, settings.Host{})
	if err != nil {
		t.Fatal(err)
	}
	s.Freshness.AlwaysForwarded.All = "" // as with a mounted Corefile

	f := new(fakeDNS)
	f.state.Store(health.Healthy)
	f.monitor = health.New(f.probe)
	t.Cleanup(f.monitor.Close)
	f.monitor.Watch(s.Upstream)

	a := new(agent)
	a.health = f.monitor
	a.freshness = freshness.New(lastServices{
		"cart": {Type: kube.ServiceClusterIP, ClusterIPs: clusterIPs},
		"db":   {Type: kube.ServiceHeadless},
		"ext":  {Type: kube.ServiceExternalName, ExternalName: "example.com"},
	}, s.Freshness)
	a.cache, err = cache.New(cache.MinSize)
	if err != nil {
		t.Fatal(err)
	}
	r := a.resolverSettings(s, nil)
	r.Forwarder = f
	a.resolver, err = resolver.New(a.cache, r)
	if err != nil {
		t.Fatal(err)
	}
	synctest.Wait()
	return a, f
}

// TestLongOutage looks up known names once a minute, and measures for how long each resolves.
func TestLongOutage(t *testing.T) {
	const hour, day, throughout = time.Hour, 24 * time.Hour, 25 * time.Hour
	const cluster = ".shop.svc.cluster.local."
	names := [...]string{"cart" + cluster, "db-0.db" + cluster, "ext" + cluster, "example.com."}
	type durations [len(names)]time.Duration
	for title, tt := range map[string]struct {
		configuration string
		idle          time.Duration // between the last lookups and the fault
		fault         health.State
		want          durations
	}{
		"down":     {"", 0, health.Outage, durations{throughout, hour, day, day}},
		"unsynced": {"", 0, health.Unsynced, durations{throughout, hour, day, throughout}},
		"idle for 6 minutes": {
			"",
			6 * time.Minute,
			health.Outage,
			durations{throughout, hour - 6*time.Minute, day - 6*time.Minute, day - 6*time.Minute},
		},
		"idle for 2 hours": {"", 2 * hour, health.Outage, durations{throughout, 0, day - 2*hour, day - 2*hour}},
		"strict": {
			"intercept: {access: {strict: true}}",
			0,
			health.Outage,
			durations{throughout, 5 * time.Minute, day, day},
		},
		"stale is set": {
			"cache: {zones: {.: {stale: 1h}, cluster.local: {stale: 30m}}}",
			0,
			health.Outage,
			durations{throughout, hour / 2, hour / 2, hour},
		},
		"stale is 0": {"cache: {zones: {cluster.local: {stale: 0s}}}", 0, health.Outage, durations{0, 0, 0, day}},
	} {
		t.Run(title, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				a, kubeDNS := withFakeDNS(t, tt.configuration)
				lookUp := func(name string) resolver.ExplainedState {
					a.updateOutage()
					x, err := a.resolver.Explain(t.Context(), name, "A", netip.Addr{}, "")
					if err != nil {
						t.Fatal(err)
					}
					return x.Steps[0].States[0]
				}
				expectFresh := func(when string) {
					for _, name := range names {
						if got := lookUp(name); got.State != "data" || got.Stale {
							t.Errorf("%s: %s: got %+v, want a fresh answer", when, name, got)
						}
					}
				}
				expectFresh("before the outage")
				time.Sleep(tt.idle)

				kubeDNS.state.Store(tt.fault)
				var got durations
				for range throughout / time.Minute {
					time.Sleep(time.Minute)
					for i, name := range names {
						if lookUp(name).State == "data" {
							got[i] += time.Minute
						}
					}
				}
				if diff := cmp.Diff(tt.want, got); diff != "" {
					t.Errorf("for how long %v resolved (-want +got):\n%s", names, diff)
				}

				kubeDNS.state.Store(health.Healthy)
				time.Sleep(2 * time.Second)
				expectFresh("after the outage")
			})
		})
	}
}

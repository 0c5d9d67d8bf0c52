package resolver

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"
)

// afterLookupsForA returns a pod's client of a Resolver whose answers for type A have expired.
func afterLookupsForA(t *testing.T) (*fakeForwarder, *client) {
	f := &fakeForwarder{answer: func(ctx context.Context, m *dns.Msg) error {
		switch m.Question[0].Name {
		case "absent.":
			m.Rcode = dns.RcodeNameError
		case "v6only.":
		default:
			return addressOf(t, 60)(ctx, m)
		}
		return nil
	}}
	c := newClient(t, newTestResolver(t, f), "10.0.0.1", UDP)
	c.Reinject = ReinjectUnavailable
	for _, name := range []string{"host.", "absent.", "v6only.", "host.stub.example."} {
		c.lookup(name)
	}
	c.exchange(withDO(newQuery("host.", dns.TypeA)))
	time.Sleep(2 * time.Minute)
	return f, c
}

func withDO(m *dns.Msg) *dns.Msg {
	m.IsEdns0().SetDo()
	return m
}

// immediateResult returns the rcode of the immediate response to m, or else what happens to the
// query.
func (c *client) immediateResult(m *dns.Msg) string {
	req := c.Request
	req.Msg, _ = m.Pack()
	switch res := c.r.Resolve(&req, nil); res.Action {
	case Reply:
		return dns.RcodeToString[int(res.Rcode)]
	case Reinject:
		return "reinjected"
	default:
		return "pending"
	}
}

func TestCompanionQuestions(t *testing.T) {
	withSubnet := newQuery("host.", dns.TypeAAAA)
	withSubnet.IsEdns0().Option = []dns.EDNS0{
		&dns.EDNS0_SUBNET{Code: dns.EDNS0SUBNET, Family: 1, SourceNetmask: 24, Address: []byte{192, 0, 2, 0}},
	}
	for name, tt := range map[string]struct {
		query *dns.Msg
		want  string
	}{
		"AAAA beside an address":   {newQuery("host.", dns.TypeAAAA), "NOERROR"},
		"AAAA beside NXDOMAIN":     {newQuery("absent.", dns.TypeAAAA), "NXDOMAIN"},
		"AAAA beside NODATA":       {newQuery("v6only.", dns.TypeAAAA), "reinjected"},
		"AAAA of an unknown name":  {newQuery("other.", dns.TypeAAAA), "reinjected"},
		"AAAA with DO":             {withDO(newQuery("host.", dns.TypeAAAA)), "reinjected"},
		"AAAA with a subnet":       {withSubnet, "reinjected"},
		"another type":             {newQuery("host.", dns.TypeTXT), "reinjected"},
		"gRPC's service config":    {newQuery("_grpc_config.host.", dns.TypeTXT), "SERVFAIL"},
		"gRPC's balancers":         {newQuery("_GRPCLB._tcp.host.", dns.TypeSRV), "SERVFAIL"},
		"another SRV record":       {newQuery("_mongodb._tcp.host.", dns.TypeSRV), "reinjected"},
		"AAAA with its own server": {newQuery("host.stub.example.", dns.TypeAAAA), "pending"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f, c := afterLookupsForA(t)
				f.serviceDown = true
				if got := c.immediateResult(tt.query); got != "reinjected" && got != "pending" {
					t.Errorf("got %s while pods may still reach kube-dns", got)
				}
			})
			synctest.Test(t, func(t *testing.T) {
				f, c := afterLookupsForA(t)
				f.serviceDown = true
				c.r.SetOutage(true)
				if got := c.immediateResult(tt.query); got != tt.want {
					t.Errorf("got %s, want %s", got, tt.want)
				}
			})
		})
	}
}

// A pod without a lease gets the cached address of a name that has its own servers, but may not ask
// them.
func TestNegativeAAAAWithoutLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, c := afterLookupsForA(t)
		f.serviceDown = true
		c.r.SetOutage(true)
		c.CacheOnly = true
		if got := c.immediateResult(newQuery("host.stub.example.", dns.TypeAAAA)); got != "NOERROR" {
			t.Errorf("got %s, want NOERROR", got)
		}
	})
}

// An unsynced CoreDNS may still reach the servers of a stub zone that this node does not.
func TestNoNegativeAAAAWhileKubeDNSMayAnswer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, c := afterLookupsForA(t)
		f.stubDown = true
		c.r.SetOutage(true)
		if got := c.immediateResult(newQuery("host.stub.example.", dns.TypeAAAA)); got != "reinjected" {
			t.Errorf("got %s, want the query reinjected", got)
		}
	})
}

func TestNegativeAAAAEndsWithTheOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, c := afterLookupsForA(t)
		k := newFakeKernel(c.r)
		f.down.Store(true)
		c.r.SetOutage(true)
		m := c.exchange(newQuery("host.", dns.TypeAAAA))
		if len(m.Answer) > 0 || len(m.Ns) != 1 || m.Ns[0].Header().Ttl != 1 || ede(m) != int(dns.ExtendedErrorCodeStaleAnswer) {
			t.Errorf("want NODATA with TTL 1 that is marked as stale, got\n%v", m)
		}

		f.down.Store(false)
		c.r.SetOutage(false)
		inKernel := k.has("host. AAAA")
		if c.exchange(newQuery("host.", dns.TypeAAAA)); f.count("host. AAAA") != 1 || inKernel {
			t.Errorf("%d upstream queries after the outage, want 1; in the kernel: %v", f.count("host. AAAA"), inKernel)
		}
	})
}

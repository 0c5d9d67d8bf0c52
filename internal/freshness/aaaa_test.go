package freshness

import (
	"net/netip"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/internal/kube"
)

// dualStack gives the ClusterIP Services of a watch an IPv6 address too.
type dualStack struct{ fakeWatch }

func (w dualStack) Service(name kube.Name) (kube.Service, bool) {
	s, isCurrent := w.fakeWatch.Service(name)
	if s.Type == kube.ServiceClusterIP {
		s.ClusterIPs = append(s.ClusterIPs, netip.MustParseAddr("fd00::5"))
	}
	return s, isCurrent
}

func TestAAAATurnedOff(t *testing.T) {
	const (
		service = "cart.shop.svc"
		step    = "api.example.com"
		unknown = "unknown"
	)
	for _, tt := range []struct {
		line          string
		service, step string // the responses for type AAAA
	}{
		{"", "NOERROR fd00::5", "NXDOMAIN"},
		{"template IN AAAA", "NOERROR", "NOERROR"},
		{"template IN AAAA {\nrcode NXDOMAIN\n}", "NXDOMAIN", "NXDOMAIN"},
		{"template IN AAAA {\nmatch ^api\nfallthrough\n}", "NOERROR fd00::5", "NOERROR"},
		{"template IN AAAA {\nmatch ^www\n}", unknown, unknown},
		{"rewrite type AAAA A", "NOERROR 10.96.7.5", "NXDOMAIN"},
	} {
		tracker := New(dualStack{current}, withCorefile("kubernetes cluster.local\n"+tt.line))
		for _, q := range []struct {
			name  string
			qtype uint16
			want  string
		}{
			{service, dns.TypeA, "NOERROR 10.96.7.5"},
			{service, dns.TypeAAAA, tt.service},
			{step, dns.TypeA, "NXDOMAIN"},
			{step, dns.TypeAAAA, tt.step},
		} {
			t.Run(tt.line+"/"+q.name+"/"+dns.TypeToString[q.qtype], func(t *testing.T) {
				name := clusterName(q.name)
				got := unknown
				if cut, rcode := tracker.Cut(name, q.qtype); cut != nil {
					got = dns.RcodeToString[int(rcode)]
				}
				if q.name == step && got != q.want {
					t.Errorf("from the cut: got %s, want %s", got, q.want)
				}

				got = unknown
				if m := tracker.StaleResponse(name, q.qtype, true); m != nil {
					got = dns.RcodeToString[m.Rcode]
					for _, addr := range addresses(m, name) {
						got += " " + addr.String()
					}
					if lifetime, _ := tracker.Lifetime([][]byte{name}, m, 5*time.Second); lifetime != confirmedLifetime {
						t.Errorf("the same response from CoreDNS is kept for %v", lifetime)
					}
				}
				if got != q.want {
					t.Errorf("from the watch: got %s, want %s", got, q.want)
				}
			})
		}
		if tracker.StaleResponse(wire(service+".cluster.local.ec2.internal"), dns.TypeAAAA, true) == nil {
			t.Errorf("%q: the node's search domain is not skipped", tt.line)
		}
	}
}

//go:build linux

package settings

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/dnsguard/dnsguard/datapath"
	"github.com/dnsguard/dnsguard/internal/kube"
)

func TestDataplaneSettings(t *testing.T) {
	const (
		on       = "mode: cluster-ip, ebpfDataplane: true"
		unset    = "mode: cluster-ip"
		unloaded = "not loaded, rules only, "
		caching  = "rules only, [10.96.0.10] and {[10.0.0.1 10.0.1.1] [10.0.0.1] [10.0.1.1]}, "
	)
	endpoints := []kube.Endpoint{{Addr: netip.MustParseAddrPort("10.0.0.1:53"), Serving: true}, {Addr: netip.MustParseAddrPort("10.0.1.1:53")}}
	ipv6 := netip.MustParseAddr("fd00::a")
	dualStack := func(s *kube.DNSService) { s.ClusterIPs = append(s.ClusterIPs, ipv6) }
	ipv6Only := func(s *kube.DNSService) { s.ClusterIPs = []netip.Addr{ipv6} }
	for name, tt := range map[string]struct {
		dataplane Dataplane
		intercept string
		change    func(*kube.DNSService)
		want      []string
	}{
		"ordinary node":               {NoDataplane, on, nil, []string{"[169.254.20.10 10.96.0.10] and <nil>, {30s false false}, off: <nil>, standby: <nil>"}},
		"Cilium":                      {Cilium, on, nil, []string{caching + "{5s true false}, off: <nil>, standby: <nil>"}},
		"shorter lease":               {Cilium, on + ", access: {lease: 2s}", nil, []string{caching + "{2s true false}, off: <nil>"}},
		"Calico":                      {CalicoEBPF, on, nil, []string{caching + "{30s true false}, off: <nil>"}},
		"key off":                     {OtherEBPF, "mode: cluster-ip", nil, []string{unloaded, "set intercept.ebpfDataplane: true"}},
		"observe":                     {Cilium, "mode: observe, ebpfDataplane: true", nil, []string{unloaded, "observe mode cannot see responses under Cilium"}},
		"link-local":                  {Cilium, "mode: link-local, ebpfDataplane: true", nil, []string{unloaded, "set intercept.mode: cluster-ip"}},
		"no access check":             {Cilium, on + ", access: {check: false}", nil, []string{unloaded, "set intercept.access.check: true"}},
		"switched off":                {Cilium, on, func(s *kube.DNSService) { s.Intercept = "false" }, []string{caching, "off: the Service"}},
		"failing watch":               {Cilium, on, func(s *kube.DNSService) { s.EndpointsCurrent = false }, []string{caching, "off: <nil>, standby: the watch of"}},
		"failing watch, no endpoints": {Cilium, on, func(s *kube.DNSService) { s.Endpoints, s.EndpointsCurrent = nil, false }, []string{"rules only", "standby: the watch of"}},
		"another port": {
			Cilium, on, func(s *kube.DNSService) {
				s.Endpoints[1].Addr, s.SkipSafetyChecks = netip.MustParseAddrPort("10.0.1.1:5353"), "true"
			},
			[]string{"rules only, [10.96.0.10] and {[] []", "must listen on port 53, but one is at 10.0.1.1:5353"},
		},
		"too many endpoints": {
			Cilium, on, func(s *kube.DNSService) { s.Endpoints = slices.Repeat(s.Endpoints[:1], datapath.MaxEndpoints+1) },
			[]string{"rules only, [10.96.0.10] and {[] []", "at most 2000 endpoints, but it has 2001"},
		},

		"Cilium by default":  {Cilium, unset, nil, []string{unloaded, "set intercept.ebpfDataplane: true"}},
		"Calico by default":  {CalicoEBPF, unset, nil, []string{caching + "{30s true false}, off: <nil>"}},
		"Calico, key off":    {CalicoEBPF, unset + ", ebpfDataplane: false", nil, []string{unloaded, "turned off"}},
		"Calico, observe":    {CalicoEBPF, "mode: observe", nil, []string{unloaded, "to cache, set intercept.mode"}},
		"dual stack":         {CalicoEBPF, unset, dualStack, []string{caching, "off: <nil>"}},
		"dual stack, key on": {CalicoEBPF, on, dualStack, []string{"rules only, [10.96.0.10 fd00::a]", "off: <nil>"}},
		"IPv6":               {CalicoEBPF, unset, ipv6Only, []string{"rules only, []", "off: caching over IPv6"}},
		"IPv6, key on":       {CalicoEBPF, on, ipv6Only, []string{"rules only, [fd00::a]", "off: <nil>"}},
	} {
		t.Run(name, func(t *testing.T) {
			cluster := &kube.State{
				Listed:  true,
				DNS:     &kube.DNSService{ClusterIPs: []netip.Addr{netip.MustParseAddr("10.96.0.10")}, Endpoints: slices.Clone(endpoints), EndpointsCurrent: true},
				Clients: map[netip.Addr]kube.Client{endpoints[1].Addr.Addr(): {Namespace: "kube-system", Name: "coredns"}},
			}
			if tt.change != nil {
				tt.change(cluster.DNS)
			}
			s, err := Build(parse(t, "kubernetes: {source: api}\nlisten: [169.254.20.10]\nintercept: {"+tt.intercept+"}"), cluster, Host{Dataplane: tt.dataplane})
			if err != nil {
				t.Fatal(err)
			}
			i := &s.Intercept
			got := strings.ReplaceAll(fmt.Sprintf("%v and %v, %v, off: %v, standby: %v", i.Servers(), i.Dataplane, i.Access, i.Off, i.Standby), "&", "")
			if i.RulesOnly {
				got = "rules only, " + got
			}
			if !i.NeedsDatapath() {
				got = "not loaded, " + got
			}
			if !strings.HasPrefix(got, tt.want[0]) || !strings.Contains(got, tt.want[len(tt.want)-1]) {
				t.Errorf("got %q, want %q", got, tt.want)
			}
		})
	}
}

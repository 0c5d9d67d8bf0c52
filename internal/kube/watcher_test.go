package kube

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
)

// TestPartialSync checks that the guard gets no snapshot until both watches have
// synced.
func TestPartialSync(t *testing.T) {
	for _, held := range []string{"services", "endpointslices"} {
		t.Run(held, func(t *testing.T) {
			withWatcher(t, onlyDNS, func(a *apiServer) {
				withDNS(a)
				a.refuse = forbidden(held)
			}, func(t *testing.T, r *fixture) {
				r.after(time.Minute)
				s := r.state()
				if s.Guard != nil {
					t.Errorf("a snapshot without the %s: %+v", held, s.Guard)
				}
				if known := s.DNS != nil; known != (held != "services") {
					t.Errorf("DNS Service known: %v", known)
				}
				r.configure(func() { r.refuse = nil })
				r.after(time.Minute)
				r.wantEndpoints(t, "10.244.0.2:53, 10.244.0.3:53")
			})
		})
	}
}

func TestDNSServiceState(t *testing.T) {
	withWatcher(t, Config{DNSService: kubeDNS}, withDNS, func(t *testing.T, r *fixture) {
		r.put(dnsService(func(s *corev1.Service) { s.Spec.ClusterIPs = []string{"10.96.0.11"} }),
			dnsSlice("kube-dns-a", []string{"10.244.0.2"}, func(s *discoveryv1.EndpointSlice) {
				s.Endpoints[0].NodeName = new(thisNode)
				s.Endpoints[0].TargetRef = &corev1.ObjectReference{Kind: "Pod", Namespace: "kube-system", Name: "coredns-a"}
			}))
		want := &State{Listed: true, DNS: &DNSService{
			ClusterIPs: addrs("10.96.0.11"),
			Endpoints:  []Endpoint{{Addr: addrPort("10.244.0.2:53"), Pod: "kube-system/coredns-a", Serving: true}},
		}}
		for _, up := range []bool{true, false, true} {
			synctest.Wait()
			r.configure(func() { r.down = !up })
			r.disconnect()
			r.after(2 * time.Minute)
			want.DNS.EndpointsCurrent = up
			if diff := cmp.Diff(want, r.state(), equateComparable, cmpopts.IgnoreFields(State{}, "Guard")); diff != "" {
				t.Errorf("API server up = %v (-want +got):\n%s", up, diff)
			}
		}
	})
}

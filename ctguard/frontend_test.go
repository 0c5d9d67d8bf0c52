package ctguard_test

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/dnsguard/dnsguard/ctguard"
	"github.com/dnsguard/dnsguard/ctguard/ctguardtest"
)

// TestUntranslated covers a flow created while the Service had no endpoints.
func TestUntranslated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := start(t, &ctguardtest.Table{}, nil)
		l.add(flow(1, vip, vip))
		l.guard.Update(kubeDNS(podA))
		time.Sleep(607 * time.Second)
		// Without a translated flow, netfilter may not be implementing the Service.
		l.wantPurges()
		l.add(flow(2, vip, podA))
		l.wantPurges("1 untranslated")
		l.wantFlows(2)
		l.add(flow(3, vip, vip))
		l.wantPurgesAfterGrace("3 untranslated event")
	})
}

func TestStates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := start(t, &ctguardtest.Table{}, nil)
		wantStates := func(want ...ctguard.State) {
			t.Helper()
			time.Sleep(67 * time.Second)
			l.mu.Lock()
			defer l.mu.Unlock()
			if diff := cmp.Diff(want, l.states); diff != "" {
				t.Errorf("states (-want +got):\n%s", diff)
			}
			l.states = nil
		}
		wantStates()
		l.guard.Update(&ctguard.Snapshot{})
		wantStates(ctguard.NoService)
		l.guard.Update(kubeDNS(podA))
		wantStates(ctguard.Waiting, ctguard.NoFlows)
		l.add(flow(1, vip, vip))
		wantStates(ctguard.NoDNAT)
		l.add(flow(2, vip, podA))
		wantStates(ctguard.Guarding)
		l.table.SetHost(ctguard.Settings{IPVS: true})
		l.add(flow(3, vip, podB))
		wantStates(ctguard.IPVS)
		l.wantPurges("1 untranslated", "3 endpoint_gone event")
		l.add(flow(4, vip, podB))
		l.wantPurgesAfterGrace()
	})
}

// Flows to a removed frontend would keep working until their pod dies, and then stay pinned.
func TestRemovedFrontend(t *testing.T) {
	otherAddress, otherPort := kubeDNS(podA), kubeDNS(podA)
	otherAddress.Services[0].Addrs[0] = netip.MustParseAddr("10.96.0.11")
	otherPort.Services[0].Ports[0].Port = 5300
	for name, after := range map[string]*ctguard.Snapshot{
		"Service deleted": {},
		"other address":   otherAddress,
		"other port":      otherPort,
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				const dumpTime = 4 * time.Second // a saturated node
				l := start(t, &ctguardtest.Table{DumpTime: dumpTime}, withProber(newProber(podA)))
				l.add(flow(1, vip, podA))
				l.guard.Update(kubeDNS(podA))
				time.Sleep(67 * time.Second)
				l.guard.Update(after)
				time.Sleep(2 * dumpTime)
				l.wantPurges("1 service_gone")

				// kube-proxy lags, and later another Service gets the address.
				recreated := flow(1, vip, podA)
				recreated.Assured = false
				recreated.SeenReply = false
				l.add(recreated, flow(2, vip, podB))
				l.wantPurgesAfterGrace("1 service_gone event")

				// The frontend expires.
				time.Sleep(90 * time.Second)
				l.add(recreated)
				time.Sleep(resync + 67*time.Second)
				l.wantFlows(1, 2)
			})
		})
	}
}

func TestServiceIsRecreated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := start(t, &ctguardtest.Table{}, nil)
		for _, s := range []*ctguard.Snapshot{kubeDNS(podA), {}, kubeDNS(podA)} {
			l.guard.Update(s)
			time.Sleep(time.Second)
		}
		l.add(flow(1, vip, podA))
		time.Sleep(resync)
		l.wantFlows(1)
	})
}

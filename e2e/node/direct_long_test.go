//go:build linux && long

package node

import (
	"fmt"
	"net/netip"
	"sync"
	"testing"
	"time"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// Names whose servers are dead must not delay the pod's other lookups. At the higher rate they use
// up its share of the queries in flight.
func TestDirectBesideDeadNames(t *testing.T) {
	const deadZone, lookups, length = "dead.example.com.", 100, 10 * time.Second
	for _, rate := range []int{12, 120} {
		t.Run(fmt.Sprint(rate, " a second"), func(t *testing.T) {
			n := newDirectNode(t, testbed.KubeadmCorefile)
			must(t, n.external.Server.SetFaults(testbed.Faults{Zone: deadZone, Unresponsive: true}))
			d := n.startCache(directRoot)
			n.awaitIntercepted(n.pod, clusterIP4)

			wait := drive(t, []*stream{n.misses(clusterIP4, deadZone, rate, rate*int(length.Seconds()))})
			n.lookUpNew(lookups, length/lookups)
			wait()
			t.Logf("CoreDNS got %d queries for the other names", countUncached(t, n.dns...))
			d.expectUnpaused()
		})
	}
}

// packetLimit stands for AWS's 1,024 packets a second, at a rate that two cores can exceed.
const packetLimit = 128

// limitPackets makes the resolver drop what the node, or either CoreDNS pod, sends beyond
// packetLimit.
func (n *eksNode) limitPackets() {
	n.t.Helper()
	var rules string
	for _, source := range []netip.Addr{n.Node.IP4, n.dns[0].IP4, n.dns[1].IP4} {
		rules += fmt.Sprintf("ip saddr %v limit rate over %d/second burst %[2]d packets drop\n", source, packetLimit)
	}
	nft(n.t, n.resolver.Namespace, "table ip allowance { chain input { type filter hook input priority 0\n"+rules+"}; }")
}

// rateFor returns the lookups a second that need a percentage of packetLimit over UDP.
func rateFor(percent int) int { return (packetLimit*percent/100 + 2) / 4 }

// CoreDNS's two nodes have room for what exceeds the limit of one.
func TestDirectOverPacketLimit(t *testing.T) {
	const seconds = 20
	withControl(t, func(t *testing.T, guarded bool) {
		n := newEKSNode(t, guarded)
		neighbour := n.addPod("default/neighbour")
		n.limitPackets()

		var wg sync.WaitGroup
		for pod, rate := range map[*testbed.Pod]int{n.pod: rateFor(130), neighbour: 2} {
			wg.Go(func() {
				got := n.lookUpNames(pod, lookupLoad{label: pod.Name, count: seconds * rate, rate: rate, libcs: libcs})
				t.Logf("%s: %v", pod.Name, got)
				if got.failed > 0 || got.late > 0 {
					t.Errorf("%s: want no lookup to fail or be late", pod.Name)
				}
			})
		}
		wg.Wait()
		if guarded {
			n.expectCarriedByCoreDNS()
		}
	})
}

// A connection for each query would take five times the packets.
func TestDirectTCPClientBelowPacketLimit(t *testing.T) {
	withControl(t, func(t *testing.T, guarded bool) {
		n := newEKSNode(t, guarded)
		n.limitPackets()
		load := lookupLoad{label: "n", count: 240, rate: rateFor(60), libcs: []testbed.Libc{testbed.Glibc}, options: []string{"use-vc"}}
		got := n.lookUpNames(n.pod, load)
		t.Log(got)
		if got.failed > 0 || got.late > 0 {
			t.Error("want no lookup to fail or be late")
		}
		if asked := countUncached(t, n.dns...); guarded && asked > 0 {
			t.Errorf("CoreDNS got %d queries, want none", asked)
		}
	})
}

// A slow name is reinjected early, and so can get CoreDNS's error. It must not fail more often than
// without dnsguard.
func TestSlowDirectNamesWhileCoreDNSFails(t *testing.T) {
	const seconds = 5
	crash := func(pods int) func(*eksNode) {
		return func(n *eksNode) {
			for _, pod := range n.dns[:pods] {
				must(n.t, pod.Crash())
			}
		}
	}
	musl := []testbed.Libc{testbed.Musl} // it waits for the next response after SERVFAIL or an ICMP error
	for name, tt := range map[string]struct {
		fail   func(*eksNode)
		rate   int
		spared []testbed.Libc // whose lookups all succeed
	}{
		"one pod has crashed":  {crash(1), 16, musl},
		"both have crashed":    {crash(2), 16, musl},
		"both hang":            {(*eksNode).hangAllDNS, 16, libcs},
		"SERVFAIL":             {func(n *eksNode) { n.failsCoreDNS.Store(true) }, 16, musl},
		"all are over a limit": {(*eksNode).limitPackets, rateFor(260), nil},
	} {
		t.Run(name, func(t *testing.T) {
			load := lookupLoad{label: "slow", count: seconds * tt.rate, rate: tt.rate, libcs: libcs}
			run := func(name string, guarded bool) (result lookups) {
				t.Run(name, func(t *testing.T) {
					n := newEKSNode(t, guarded)
					n.lookUpNames(n.pod, lookupLoad{label: "first", count: 2, rate: 2, libcs: libcs})
					n.slowNames()
					tt.fail(n)
					result = n.lookUpNames(n.pod, load)
					t.Log(result)
				})
				return result
			}
			control := run("control", false)
			got := run("dnsguard", true)

			if chance := load.count / 100; got.failed > control.failed+chance {
				t.Errorf("%d lookups failed, and %d on the control", got.failed, control.failed)
			}
			for _, libc := range tt.spared {
				if failed := got.failedWith[libc]; failed > 0 {
					t.Errorf("%d lookups failed with %s, want none", failed, libc)
				}
			}
		})
	}
}

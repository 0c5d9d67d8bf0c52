//go:build linux

package intercept

import (
	"net/netip"
	"testing"

	"github.com/dnsguard/dnsguard/datapath"
	"github.com/dnsguard/dnsguard/internal/finding"
)

// The kernel reuses ifindexes, and network plugins reuse addresses.
func TestLeaseEndsWithItsVeth(t *testing.T) {
	run(t, func(f *fake) {
		f.expect(podA, forwarded, rtt)
		f.setNetwork(dropFrom(podA.Client))
		f.handler.LinkRemoved(podA.Ifindex)
		equal(f, "lease in the kernel", new(f.hit(podA)), false)
		equal(f, "query of the next pod", new(<-f.send(podA, false)), reinjected)
	})
}

func TestDataplaneOnOldKernel(t *testing.T) {
	run(t, func(f *fake) {
		f.expectState(Serving, "")
		f.update(func(s *Settings) {
			s.RulesOnly, s.Dataplane, s.Pods = true, new(datapath.Dataplane), map[netip.Addr]bool{podA.Client: true}
		})
		f.expectState(Off, "")
		f.expectCondition(finding.InterceptOff, "caching under an eBPF dataplane needs Linux 6.6")
		equal(f, "conditions", new(len(f.conditions)), 1)
		f.expect(podA, passed, 0)
	}, func(f *fake) { f.oldKernel = true })
}

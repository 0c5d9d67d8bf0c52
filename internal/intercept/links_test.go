package intercept

import "testing"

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

package ctguard_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/dnsguard/dnsguard/ctguard"
	"github.com/dnsguard/dnsguard/ctguard/ctguardtest"
)

func TestDryRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := start(t, &ctguardtest.Table{}, func(c *ctguard.Config) { c.DryRun = true })
		l.add(flow(1, vip, podA), flow(2, vip, podB))
		l.guard.Update(kubeDNS(podB))
		time.Sleep(607 * time.Second)
		l.wantPurges("1 endpoint_gone dry")
		l.add(flow(3, vip, podA))
		time.Sleep(607 * time.Second)
		l.wantPurges("3 endpoint_gone event dry")
		l.wantFlows(1, 2, 3)

		// A flow that expires and is recreated is reported again.
		l.expire(flow(3, vip, podA))
		time.Sleep(127 * time.Second)
		l.add(flow(3, vip, podA))
		time.Sleep(127 * time.Second)
		l.wantPurges("3 endpoint_gone event dry")
		s := l.guard.Stats()
		if r := l.table.Requests(); r.Deletes != 1 || len(s.Deleted) != 0 {
			t.Errorf("a dry run deleted: %+v, %v", r, s.Deleted)
		}
		if s.Flows[ctguard.Stale] != 2 {
			t.Errorf("flows %v", s.Flows)
		}
	})
}

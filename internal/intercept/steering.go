package intercept

import (
	"context"
	"fmt"
	"reflect"
	"strings"
	"sync"

	"github.com/dnsguard/dnsguard/datapath"
	"github.com/dnsguard/dnsguard/iptables"
)

// steering maintains the netfilter rules.
type steering struct {
	conditions Conditions
	rules      iptables.Config
	cancel     context.CancelFunc
	tasks      sync.WaitGroup
}

type steeringState struct {
	*Settings
	Datapath *datapath.Datapath // nil if not loaded
	Active   bool               // false: every query goes to kube-dns
}

func newSteering(c Config, _ func(datapath.Key) action) *steering {
	return &steering{conditions: c.Conditions, cancel: func() {}}
}

func (s *steering) reconcile(want steeringState) {
	if reflect.DeepEqual(want.Rules, s.rules) {
		return
	}
	s.close()
	ctx, cancel := context.WithCancel(context.Background())
	s.rules, s.cancel = want.Rules, cancel
	s.tasks.Go(func() { iptables.Run(ctx, want.Rules, s.report) })
}

func (s *steering) close() {
	s.cancel()
	s.tasks.Wait()
	s.rules = iptables.Config{}
}

func (*steering) clientBypassed(datapath.Key) {}

func (s *steering) report(status iptables.Status) {
	var served, left []string
	for _, h := range status.Holders {
		if h.Served {
			served = append(served, fmt.Sprintf("%v on %s", h.Addr, h.Interface))
		} else {
			left = append(left, fmt.Sprintf("%v on %s (ip link del %[2]s)", h.Addr, h.Interface))
		}
	}
	s.conditions.WarnIf(len(served) > 0, "intercept NodeLocal", "another process, such as NodeLocal DNSCache, serves "+strings.Join(served, ", ")+": it receives the queries that dnsguard bypasses")
	s.conditions.WarnIf(len(left) > 0, "intercept left-over", "a removed NodeLocal DNSCache has left "+strings.Join(left, ", ")+": the address still works")
	s.conditions.WarnIf(status.Err != nil, "intercept fallback", fmt.Sprint(status.Err))
}

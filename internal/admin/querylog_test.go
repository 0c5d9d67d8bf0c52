package admin

import (
	"net/netip"
	"testing"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/internal/kube"
	"github.com/dnsguard/dnsguard/internal/traffic"
)

// A subscriber that falls behind loses entries instead of delaying queries.
func TestQueryLogOverflow(t *testing.T) {
	var l queryLog
	sub, cancel := l.subscribe()
	for i := range logBacklog + 5 {
		l.add(&traffic.Response{Client: netip.AddrFrom4([4]byte{3: byte(i)}), Rcode: dns.RcodeFormatError}) // a malformed query has no name
	}
	cancel()
	if sub.missed.Load() != 5 || len(l.failures()) != keptFailures || l.active.Load() {
		t.Errorf("missed %d, kept %d failures, active %v", sub.missed.Load(), len(l.failures()), l.active.Load())
	}
	if got := (&State{Cluster: new(kube.State)}).lookup(<-sub.entries); got.Rcode != "FORMERR" {
		t.Errorf("logged %v", got)
	}
}

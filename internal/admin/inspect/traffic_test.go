//go:build linux

package inspect

import (
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/internal/admin/status"
	"github.com/dnsguard/dnsguard/internal/admin/traffic"
)

func TestMinuteBetween(t *testing.T) {
	hit := traffic.Response{Source: traffic.Cache}
	miss := traffic.Response{Source: traffic.Upstream, Latency: time.Second}
	failure := traffic.Response{Source: traffic.Upstream, Latency: 3 * time.Second, Rcode: dns.RcodeServerFailure}
	for name, tt := range map[string]struct {
		responses  []traffic.Response
		unanswered uint64
		want       status.Minute
	}{
		"idle": {},
		"hits do not lower the wait": {
			responses: []traffic.Response{hit, hit, miss},
			want:      status.Minute{Queries: 3, Hits: 2, Wait: 1},
		},
		"errors and losses are failures": {
			responses:  []traffic.Response{miss, failure},
			unanswered: 4,
			want:       status.Minute{Queries: 2, Failures: 5, Wait: 2},
		},
	} {
		t.Run(name, func(t *testing.T) {
			recorder := traffic.NewRecorder()
			recorder.Record(&hit)
			recorder.Record(&failure)
			before := recorder.Totals().Node

			for _, r := range tt.responses {
				recorder.Record(&r)
			}
			now := recorder.Totals().Node
			now.Unanswered += tt.unanswered

			if got := minuteBetween(&before, &now); got != tt.want {
				t.Errorf("got %+v, want %+v", got, tt.want)
			}
		})
	}
}

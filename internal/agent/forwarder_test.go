package agent

import (
	"strings"
	"testing"

	"github.com/miekg/dns"
)

func TestDomainProblem(t *testing.T) {
	for rcode, want := range map[int]string{
		dns.RcodeSuccess: "", dns.RcodeServerFailure: "", dns.RcodeNotImplemented: "",
		dns.RcodeNameError: "NXDOMAIN for the SOA of k8s.example", dns.RcodeRefused: "REFUSED for the SOA of k8s.example",
	} {
		if got := domainProblem("k8s.example", rcode); !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("rcode %d: %q", rcode, got)
		}
	}
}

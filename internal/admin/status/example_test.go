package status_test

import (
	"fmt"

	"github.com/dnsguard/dnsguard/internal/admin/status"
)

func ExampleStatus_Diagnose() {
	s := status.Status{
		Service: &status.DNSPod{Name: "kube-system/kube-dns", Probes: 5, Answers: 4},
		DNSPods: []status.DNSPod{
			{Name: "kube-system/coredns-7d4", Probes: 5, Answers: 5, Errors: 2, Rcode: "SERVFAIL"},
			{Name: "kube-system/coredns-9fk", Probes: 5, Answers: 5},
		},
	}
	s.Diagnose()
	fmt.Println(s.Diagnosis)
	// Output: DNS pod coredns-7d4 returned SERVFAIL for 2 of 5 probes: see kubectl -n kube-system logs coredns-7d4
}

// Package robustness checks the design goal that a node is never worse off with dnsguard than
// without it. EXCEPTIONS.md lists where dnsguard misses that goal.
//
//	schedule ─► faults ─┬─► guarded node ─┬─► history ─► package check ─► findings
//	           clients ─┴─► control node ─┘
//
// The nodes are identical testbeds, each with its own CoreDNS pods, and only one runs
// dnsguard. Every fault is injected into both, and every lookup is made on both at the
// same moment. In each run every kind of client (clients_test.go) resolves every kind of
// name (names_test.go). A run ends with a short CoreDNS outage, which shows from the
// outside that dnsguard serves its clients again. README.md explains the design.
//
// # Schedules
//
// A schedule is a list of START+LENGTH:FAULT, in seconds, such as
//
//	0+20:dns-hang 5+2:upgrade
//
// With the event 0+0:ebpf-dataplane, both nodes run a model of Cilium instead of kube-proxy. With
// 0+0:direct or 0+0:direct6, dnsguard forwards external names past CoreDNS (direct_test.go). Odd
// seeds do so, and TestFaults -direct adds it to each fault.
//
// The tests that play schedules need root, an idle host and the build tag "long".
// TestSchedules plays the regression schedules of testdata/regressions.txt, or those that
// its flags select. TestFaults plays each fault of faults_test.go alone, unless a regression
// schedule already does:
//
//	go test -tags long ./e2e/robustness -timeout 30m
//	go test -tags long ./e2e/robustness -v -run TestFaults/kill
//	go test -tags long ./e2e/robustness -v -run TestSchedules -schedule '0+20:dns-hang 5+2:upgrade'
//	go test -tags long ./e2e/robustness -v -run TestSchedules -seeds 1-8
//
// A seed fixes the schedule, but not the timing or kube-proxy's choices. TestPlantedBugs
// builds defective daemons and requires that the checker reports each of them.
//
// # When a run fails
//
// Every run leaves its history and the daemon's log in .cache/test/robustness, until the same
// test runs again. "When a seed fails" in README.md explains -recheck and -shrink, and what to do
// about a violation.
package robustness

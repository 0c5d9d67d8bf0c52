// Package check judges a run of the differential test in e2e/robustness.
//
//	History ─► rules ─► exceptions ─► Report
//
// A [History] holds every lookup with its result on both nodes, the true values of the
// names, and the windows during which something was wrong. [Check] is a pure function of
// it: it reads no clock and nothing that dnsguard reports about its own behavior.
//
// rules.go states what must hold. exceptions.go has the one table of everything that excuses a
// lookup; ../EXCEPTIONS.md is generated from it. Each exception is bounded by the lookups that it
// applies to (scopes.go) and by a time (periods.go). Any other finding fails the test.
package check

//go:build linux && long

package node

import (
	"time"
)

// Long tests have the bounds of production. fixture_gate.go describes each constant.
const (
	realTime         = true
	heartbeatTimeout = time.Second     // the daemon's default
	clientTimeout    = 5 * time.Second // libc's default
	maxLag           = 3 * time.Second // the guaranteed 2 s, and 1 s for CoreDNS's answer
	maxHeadlessLag   = time.Second / 5 // the lifetime of 100 ms, and as much for CoreDNS's answer
	extraQueries     = 0
	parallelTests    = 4 // more would disturb each other on two CPUs
)

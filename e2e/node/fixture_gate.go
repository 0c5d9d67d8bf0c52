//go:build linux && !long

package node

import (
	"time"
)

// The gate's tolerances keep its results independent of the host's speed. Compare fixture_long.go.
const (
	// realTime reports whether tests may count losses and compare durations.
	realTime = false
	// heartbeatTimeout is the largest that the daemon accepts, so that a stalled host does not
	// pause it.
	heartbeatTimeout = 30 * time.Second
	// clientTimeout is how long a client waits for an answer that must come.
	clientTimeout = eventually
	// maxLag is how long dnsguard may return an old answer. It only rules out waiting for a TTL of
	// 30 s.
	maxLag = 10 * time.Second
	// maxHeadlessLag is maxLag for a headless Service that CoreDNS does not cache.
	maxHeadlessLag = maxLag
	// extraQueries is added to limits on upstream queries, for retransmissions and early
	// reinjection.
	extraQueries = 3
	// parallelTests exceeds Go's default of one per CPU, because the tests mostly wait for timers.
	parallelTests = 10
)

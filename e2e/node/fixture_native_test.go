//go:build !vm

package node

import "time"

// heartbeatTimeout is the daemon's default.
const heartbeatTimeout = time.Second

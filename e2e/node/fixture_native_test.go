//go:build linux && system && !vm

package node

import (
	"time"
)

// heartbeatTimeout is the daemon's default.
const heartbeatTimeout = time.Second

//go:build linux && system && vm

package node

import (
	"time"
)

// heartbeatTimeout is raised under emulation, where the watchdog would often pause interception.
const heartbeatTimeout = 5 * time.Second

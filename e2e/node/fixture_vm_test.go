//go:build vm

package node

import "time"

// heartbeatTimeout is raised under emulation, where the daemon would often find itself too slow.
const heartbeatTimeout = 5 * time.Second

//go:build linux && long

package node

import (
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// kubelet sends a tenant's probes from loopback if they have "host: 127.0.0.1".
func TestManyProbesFromLoopback(t *testing.T) {
	const probes = 200
	for name, path := range map[string]string{
		"heap":    "/debug/pprof/heap?seconds=3",
		"CPU":     "/debug/pprof/profile?seconds=1",
		"trace":   "/debug/pprof/trace?seconds=1",
		"status":  "/statusz",
		"metrics": "/metrics",
	} {
		t.Run(name, func(t *testing.T) {
			group := testenv.NewMemoryGroup(t, memoryLimit)
			n := newNode(t)
			defer n.startIn(group, httpPort).stop()
			n.awaitReadyPod("")

			var served atomic.Bool
			expectSmallGrowth(t, group, func() {
				var probing sync.WaitGroup
				for range probes {
					probing.Go(func() {
						if status, _ := n.kubeletProbe("", path); status == http.StatusOK {
							served.Store(true)
						}
					})
					time.Sleep(time.Millisecond)
				}
				probing.Wait()
			})
			if !served.Load() {
				t.Error("no request was served")
			}
		})
	}
}

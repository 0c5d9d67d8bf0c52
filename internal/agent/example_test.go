//go:build linux

package agent_test

import (
	"context"
	"fmt"
	"io"

	"github.com/dnsguard/dnsguard/internal/agent"
	"github.com/dnsguard/dnsguard/internal/config"
)

// Run a cache for one upstream on a loopback address.
func ExampleRun() {
	ctx, cancel := context.WithCancel(context.Background())
	cancel() // Run starts the daemon, and drains it immediately
	err := agent.Run(ctx, agent.Options{
		Load: func() (*config.Config, error) {
			return config.Parse("", []byte(`
listen: ['127.83.20.10:25300']
http: ""
control: ""
kubernetes: {source: none}
intercept: {mode: none}
guard: {enabled: false}
upstreams: [{servers: [127.83.20.53]}]
`), nil)
		},
		Log: io.Discard,
	})
	fmt.Println(err)
	// Output: <nil>
}

//go:build linux

package main

import (
	"context"
	"errors"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// The CPU requests of deploy/daemonset.yaml and of NodeLocal DNSCache's manifest, in millicores.
const (
	dnsguardRequest  = 100
	nodeLocalRequest = 25 // unbound takes the same
)

func (v variant) cpuRequest() int {
	if v.isDNSGuard() || v == generousNodeLocal {
		return dnsguardRequest
	}
	return nodeLocalRequest
}

// onSaturatedCore runs f while the cache has its CPU request, and shares one core with a busy loop
// that has requested the rest. It then kills both. Without a cache, there is only the loop.
func (n *node) onSaturatedCore(ctx context.Context, f func() error) (err error) {
	const script = "while ((SECONDS < 3600)); do :; done"
	loop, err := n.Node.Start(testbed.Command{Path: "bash", Args: []string{"-c", script}})
	if err != nil {
		return err
	}
	request := n.variant.cpuRequest()
	requests := map[*testbed.Process]int{loop: 1000 - request}
	if n.cache != nil {
		requests[n.cache] = request
	}

	var groups []*testenv.CPUGroup
	defer func() {
		for p := range requests {
			p.Kill()
		}
		for _, g := range groups {
			err = errors.Join(err, g.Remove())
		}
	}()
	for p, millicores := range requests {
		group, err := testenv.CreateCPUGroup(millicores)
		if err != nil {
			return err
		}
		groups = append(groups, group)
		if err := group.AddPinned(ctx, p.Pid()); err != nil {
			return err
		}
	}
	return f()
}

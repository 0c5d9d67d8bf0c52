//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/internal/util/ctxtime"
)

// A fault is injected into a node. It starts with the measurement, or before it as a scenario's
// prelude, and returns by the end of the measurement.
type fault func(ctx context.Context, n *node) error

const (
	// slowLookup is glibc's timeout: a lookup that takes this long has waited for a lost response.
	slowLookup = 5 * time.Second
	// abandonAfter ends a lookup during a fault. Over TCP, glibc would wait for minutes.
	abandonAfter = 15 * time.Second
	// endpointDelay is how long kubelet, the EndpointSlice controller and kube-proxy take to react
	// to a crash.
	endpointDelay = 2 * time.Second
)

// How long kubelet leaves a cache down. The first two were measured with the real NodeLocal
// DNSCache.
const (
	restartDelay = time.Second      // after a first crash; later ones back off from 10 s
	peerHang     = 57 * time.Second // three failed liveness probes, and the grace period of 30 s
	dnsguardHang = 5 * time.Minute  // its DaemonSet allows 30 failed liveness probes
)

// lossRules drop a percentage of the packets that arrive at a server's pod from the node or its
// clients, and of those that it sends back. The CoreDNS pods and the external resolver are listed.
const lossRules = `table ip loss {
    set servers { type ipv4_addr; elements = { %v, %v, %v }; }
    chain lose { numgen random mod 100 < %d drop; }
    chain prerouting { type filter hook prerouting priority 0; ip saddr != @servers jump lose; }
    chain output { type filter hook output priority 0; ip daddr != @servers jump lose; }
}
`

// losePackets drops a percentage of the DNS packets to and from the node, in each direction.
func losePackets(percent int) fault {
	return func(ctx context.Context, n *node) error {
		rules := fmt.Sprintf(lossRules, n.coredns[0].IP4, n.coredns[1].IP4, n.resolver.IP4, percent)
		for _, server := range []*testbed.DNSPod{n.coredns[0], n.coredns[1], n.resolver} {
			if _, err := nft(ctx, server.Namespace, rules); err != nil {
				return err
			}
		}
		return nil
	}
}

// silenceRules drop all of a pod's packets.
const silenceRules = `table inet silence {
    chain input { type filter hook input priority 0; policy drop; }
    chain output { type filter hook output priority 0; policy drop; }
}
`

// silencePodsInTurn makes each CoreDNS pod unreachable for half of the measurement, as if its node
// had lost power. A cache with a connection to one of them therefore cannot escape by luck. The pod
// remains an endpoint, as it does for the node-monitor-grace-period: 40 s, or 50 s since Kubernetes
// 1.32.
func silencePodsInTurn(ctx context.Context, n *node) error {
	first := n.coredns[0].Namespace
	second := n.coredns[1].Namespace
	if _, err := nft(ctx, first, silenceRules); err != nil {
		return err
	}
	if !ctxtime.Sleep(ctx, n.duration/2) {
		return ctx.Err()
	}
	if _, err := nft(ctx, first, "delete table inet silence"); err != nil {
		return err
	}
	_, err := nft(ctx, second, silenceRules)
	return err
}

// crashPods crashes both CoreDNS pods. Queries are refused rather than dropped, so glibc can go on
// through its search list to an external name, which the peers resolve without CoreDNS.
func crashPods(ctx context.Context, n *node) error {
	if err := errors.Join(n.coredns[0].Crash(), n.coredns[1].Crash()); err != nil {
		return err
	}
	if !ctxtime.Sleep(ctx, endpointDelay) {
		return ctx.Err()
	}
	if n.upstream != nil {
		if err := n.upstream.SetEndpoints(); err != nil {
			return err
		}
	}
	return errors.Join(n.DNS.SetEndpoints(), n.API.SetObjects(n.objects, n.DNS.Manifest()))
}

// replacePodsInOutage crashes both CoreDNS pods, and then moves every client to a new pod. No
// lookup may be in progress.
func replacePodsInOutage(ctx context.Context, n *node) error {
	if err := crashPods(ctx, n); err != nil {
		return err
	}
	for _, p := range n.stubs {
		p.close()
	}
	n.stubs = nil
	pods, err := n.addClients(n.options)
	if err != nil {
		return err
	}
	n.objects = append(n.objects, pods...)
	return n.API.SetObjects(n.objects, n.DNS.Manifest())
}

// restartUnsynced takes the API server down and restarts both CoreDNS pods, which remain endpoints.
func restartUnsynced(ctx context.Context, n *node) error {
	n.API.Disconnect(n.Node.Namespace)
	var restarts errgroup.Group
	for _, d := range n.coredns {
		restarts.Go(func() error { return d.CoreDNS.RestartUnsynced(ctx) })
	}
	return restarts.Wait()
}

// killCache ends the cache with SIGKILL, as the OOM killer does, and starts it again as kubelet
// would.
func killCache(ctx context.Context, n *node) error {
	if n.variant == noCache {
		return nil
	}
	n.cache.Kill()
	if !ctxtime.Sleep(ctx, restartDelay) {
		return ctx.Err()
	}
	return n.startCache(ctx)
}

// hangCache stops the cache with SIGSTOP until kubelet would replace it, or until the measurement
// ends.
func hangCache(ctx context.Context, n *node) error {
	if n.variant == noCache {
		return nil
	}
	if err := n.cache.Suspend(); err != nil {
		return err
	}
	hang := peerHang
	if n.variant.isDNSGuard() {
		hang = dnsguardHang
	}
	if !ctxtime.Sleep(ctx, min(hang, n.duration)) {
		return ctx.Err()
	}
	n.cache.Kill()
	return n.startCache(ctx)
}

//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/dnsguard/dnsguard/bench/internal/proc"
	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/internal/util/ctxtime"
)

// busySetup describes a busy node.
type busySetup struct {
	title   string
	variant variant // noCache, dnsguard, or nodeLocal for its rules alone
	pods    int
	entries int    // in the conntrack table
	config  string // added to dnsguard's
	mesh    bool   // the entries are in the pods' namespaces
}

// busyNode is a node with many pods or conntrack entries. It has no glibc clients, and its DNS
// servers are fakes.
type busyNode struct {
	*node
	staying, leaving *testbed.DNSPod
	excluded         *testbed.Pod // bypasses the cache, so its queries create conntrack entries
	filled           []*testbed.Namespace
}

// newBusyNode returns a node whose daemon has not been started.
func newBusyNode(ctx context.Context, o options, s busySetup) (*busyNode, error) {
	tb, err := testbed.New()
	if err != nil {
		return nil, err
	}
	n := &busyNode{node: &node{Testbed: tb, variant: s.variant}}
	if err := n.populate(ctx, s); err != nil {
		n.close()
		return nil, err
	}
	n.container = dnsguardContainer(o, n.staying.IP4, dnsguard, plainCluster)
	files := n.container.command.Files
	files[configFile] = append(files[configFile], s.config...)
	return n, nil
}

func (n *busyNode) populate(ctx context.Context, s busySetup) (err error) {
	n.staying, err = n.AddDNS(ctx, "dns-a", testbed.ClusterZone(), testbed.ExternalZone())
	if err != nil {
		return err
	}
	n.leaving, err = n.AddDNS(ctx, "dns-b", testbed.ClusterZone(), testbed.ExternalZone())
	if err != nil {
		return err
	}
	n.excluded, err = n.AddPod("excluded")
	if err != nil {
		return err
	}
	for i := range s.pods {
		pod, err := n.AddPod(fmt.Sprint("client-", i))
		if err != nil {
			return err
		}
		n.pods = append(n.pods, pod)
		if s.mesh {
			n.filled = append(n.filled, pod.Namespace)
		}
	}

	if !s.mesh {
		n.filled = append(n.filled, n.Node.Namespace)
	}
	for _, ns := range n.filled {
		if err := ns.FillConntrack(s.entries / len(n.filled)); err != nil {
			return err
		}
	}

	if _, err := n.API.Listen(n.Node.Namespace); err != nil {
		return err
	}
	return n.setEndpoints(n.staying, n.leaving)
}

func (n *busyNode) close() {
	if n.cache != nil {
		n.cache.Kill()
	}
	// The kernel would free the entries in the background, during the next measurement.
	for _, ns := range n.filled {
		_, _ = ns.Run(context.Background(), "", "conntrack", "-F")
	}
	_ = n.Close()
}

// setEndpoints updates kube-proxy's rules, and then the API server.
func (n *busyNode) setEndpoints(pods ...*testbed.DNSPod) error {
	if err := n.DNS.SetEndpoints(testbed.Endpoints(pods...)...); err != nil {
		return err
	}
	return n.publish()
}

// publish writes the current pods and endpoints to the API server.
func (n *busyNode) publish() error {
	manifests := [][]byte{
		testbed.NamespaceManifest("default", "kube-system"),
		n.DNS.Manifest(),
		n.excluded.Manifest("default", `annotations: {dnsguard.io/intercept: "false"}`),
	}
	for _, pod := range n.pods {
		manifests = append(manifests, pod.Manifest("default", ""))
	}
	return n.API.SetObjects(manifests...)
}

// startDaemon starts the daemon and waits until it is idle, which means that its first sweep is
// over.
func startDaemon(ctx context.Context, n *busyNode) error {
	if err := n.startCache(ctx); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	err := n.cache.Await(ctx, func() error {
		const window = 500 * time.Millisecond
		used, err := n.daemonCPU(func() error { return wait(ctx, window) })
		if used > window/5 {
			return fmt.Errorf("dnsguard still used %v of CPU in %v", used, window)
		}
		return err
	})
	if err != nil {
		return err
	}
	return n.awaitInterception(ctx)
}

func stopDaemon(ctx context.Context, n *busyNode) error { return n.cache.Stop(ctx) }

// daemonCPU returns the CPU time that the daemon uses while f runs.
func (n *busyNode) daemonCPU(f func() error) (time.Duration, error) {
	before, err := proc.CPU(n.cache.Pid())
	if err != nil {
		return 0, err
	}
	err = f()
	after, cpuErr := proc.CPU(n.cache.Pid())
	return after - before, errors.Join(err, cpuErr)
}

// command runs a subcommand of dnsguard against the daemon.
func (n *busyNode) command(ctx context.Context, name string) error {
	socket := n.cache.ScratchPath("dnsguard/control.sock")
	_, err := n.Node.Run(ctx, "", n.container.command.Path, name, "--control", socket)
	return err
}

func wait(ctx context.Context, d time.Duration) error {
	ctxtime.Sleep(ctx, d)
	return ctx.Err()
}

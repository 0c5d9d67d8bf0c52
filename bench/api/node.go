//go:build linux

package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"

	"github.com/dnsguard/dnsguard/e2e/kubelab"
	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// relayPort is where a node reaches the API server, on its own loopback interface.
const relayPort = 6443

// node is a simulated node with one DNS pod, on which the real daemon watches the real API server.
// All nodes have the same addresses, so one EndpointSlice describes their DNS pods.
type node struct {
	*testbed.Testbed
	cluster  *kubelab.Cluster
	relay    relay
	listener net.Listener
	daemon   *testbed.Daemon
}

// newNode returns a node without a daemon. The caller must close it.
func newNode(ctx context.Context, c *kubelab.Cluster) (*node, error) {
	tb, err := testbed.New()
	if err != nil {
		return nil, err
	}
	n := &node{Testbed: tb, cluster: c, relay: relay{dial: c.DialAPI}}
	pod, err := tb.AddDNS(ctx, "coredns", testbed.ClusterZone(), testbed.RootZone())
	if err == nil {
		err = errors.Join(tb.DNS.SetEndpoints(pod.Endpoints()...), n.connect(ctx))
	}
	if err != nil {
		return nil, errors.Join(err, n.close())
	}
	return n, nil
}

// connect makes the API server reachable.
func (n *node) connect(ctx context.Context) (err error) {
	n.listener, err = n.Node.Listen(ctx, "tcp", fmt.Sprint("127.0.0.1:", relayPort))
	if err != nil {
		return err
	}
	go n.relay.serve(ctx, n.listener)
	return nil
}

// disconnect refuses new connections to the API server.
func (n *node) disconnect() {
	if n.listener != nil {
		_ = n.listener.Close() // it may be closed already
	}
}

func (n *node) close() error {
	n.disconnect()
	return n.Close()
}

// launch starts the daemon in an intercept.mode, and does not wait for it.
func (n *node) launch(mode string, gzip bool) error {
	const config = `{control: /run/dnsguard/control.sock, http: "", intercept: {mode: %s}, guard: {enabled: true},
  kubernetes: {source: api, kubeconfig: /run/dnsguard/kubeconfig, nodeName: %s}}`
	withCompression := fmt.Appendf(nil, "disable-compression: %t, server:", !gzip)
	kubeconfig := bytes.Replace(n.cluster.Kubeconfig(relayPort), []byte("server:"), withCompression, 1)
	log := new(testbed.LogBuffer)
	p, err := n.Node.Start(testbed.Command{
		Path:   daemonPath,
		Args:   []string{"run", "--config", "/run/dnsguard/config.yaml"},
		Stdout: log,
		Stderr: log,
		Env:    slices.Concat(os.Environ(), testbed.RuntimeEnv()),
		Files: map[string][]byte{
			"dnsguard/config.yaml": fmt.Appendf(nil, config, mode, testbed.NodeName),
			"dnsguard/kubeconfig":  kubeconfig,
			"etc/coredns/Corefile": []byte(testbed.KubeadmCorefile),
			"etc/resolv.conf":      nil, // hides the host's search domains
		},
	})
	n.daemon = &testbed.Daemon{Process: p, Log: log}
	return err
}

func (n *node) awaitReady(ctx context.Context) error {
	if err := n.daemon.Await(ctx, func() error { return n.daemon.Ready(ctx) }); err != nil {
		return fmt.Errorf("start dnsguard: %w\n%s", err, n.daemon.Log)
	}
	return nil
}

// group is nodes that are measured together.
type group []*node

func (g group) each(do func(*node) error) error {
	for _, n := range g {
		if err := do(n); err != nil {
			return err
		}
	}
	return nil
}

// received returns the bytes that the API server has sent to the nodes.
func (g group) received() (sum int64) {
	for _, n := range g {
		sum += n.relay.received.Load()
	}
	return sum
}

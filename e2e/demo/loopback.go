//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"path/filepath"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// newLoopbackNode returns a node whose client queries one fake CoreDNS directly.
func newLoopbackNode(ctx context.Context, exe string) (*node, error) {
	served, err := zones()
	if err != nil {
		return nil, err
	}
	ns, err := testbed.Loopback()
	if err != nil {
		return nil, err
	}
	addr := randomLoopback()
	server, err := testbed.NewDNSServer(ctx, ns, served, addr)
	if err != nil {
		return nil, errors.Join(err, ns.Close())
	}
	return &node{
		dns:        []*testbed.DNSPod{{Server: server}},
		client:     &testbed.Pod{Namespace: ns},
		nameserver: addr,
		close:      func() error { return errors.Join(ns.Close(), server.Close()) },
		exe:        exe,
	}, nil
}

// randomLoopback returns an address that is very unlikely to be in use. Its port is below the
// ephemeral range.
func randomLoopback() netip.AddrPort {
	addr := netip.AddrFrom4([4]byte{127, 53, byte(rand.N(256)), byte(rand.N(256))})
	return netip.AddrPortFrom(addr, 20000+rand.N[uint16](10000))
}

// startOnLoopback puts dnsguard between the client and its nameserver, and waits until it answers.
func (n *node) startOnLoopback(ctx context.Context) error {
	dir, err := os.MkdirTemp("", "dnsguard-demo")
	if err != nil {
		return err
	}
	closeSockets := n.close
	n.close = func() error { return errors.Join(closeSockets(), os.RemoveAll(dir)) }

	upstream := n.nameserver
	n.nameserver = randomLoopback()
	log := new(testbed.LogBuffer)
	p, err := n.client.Start(testbed.Command{Path: n.exe, Stdout: log, Stderr: log, Args: []string{
		"run", "--kubernetes.source=none", "--intercept.mode=none", "--http=",
		"--control=" + filepath.Join(dir, "control.sock"),
		"--listen=" + n.nameserver.String(),
		fmt.Sprintf("--upstreams=[{servers: ['%v']}]", upstream),
	}})
	if err != nil {
		return err
	}
	n.daemon = &testbed.Daemon{Process: p, Log: log}

	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	err = p.Await(ctx, func() error {
		_, err := testbed.Query(ctx, n.client.Namespace, "tcp", n.nameserver, "example.com.", dns.TypeSOA)
		return err
	})
	if err != nil {
		return fmt.Errorf("start dnsguard: %w\n%s", err, log)
	}
	return nil
}

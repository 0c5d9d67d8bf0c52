//go:build linux

package kubelab

import (
	"bytes"
	"context"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"strings"
	"time"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// poll is the interval of Await. One kubectl call takes 0.1 s of CPU.
const poll = 300 * time.Millisecond

// Await polls until ok returns nil. If ctx is done first, the error includes what and
// the last error from ok.
func Await(ctx context.Context, what string, ok func(context.Context) error) error {
	for {
		err := ok(ctx)
		if err == nil {
			return nil
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("%s: %w; at last: %w", what, context.Cause(ctx), err)
		case <-time.After(poll):
		}
	}
}

// ip runs commands of iproute2 in a namespace.
func ip(ns *testbed.Namespace, commands ...string) error {
	return ns.Do(func() error {
		cmd := exec.CommandContext(context.Background(), "ip", "-batch", "-")
		cmd.Stdin = strings.NewReader(strings.Join(commands, "\n") + "\n")
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("ip in %s: %w: %s\n%s", ns, err, bytes.TrimSpace(out), strings.Join(commands, "\n"))
		}
		return nil
	})
}

// Output runs a host binary in a namespace and returns its output.
func Output(ctx context.Context, ns *testbed.Namespace, name string, args ...string) (string, error) {
	var out []byte
	err := ns.Do(func() (err error) {
		out, err = exec.CommandContext(ctx, name, args...).CombinedOutput()
		if err != nil {
			err = fmt.Errorf("%s %v in %s: %w: %s", name, args, ns, err, bytes.TrimSpace(out))
		}
		return err
	})
	return string(out), err
}

// plug connects ns to the fabric with a point-to-point veth pair, whose end in the fabric is called
// link. The fabric gets routes to the addresses and networks of ns, and ns a default route through
// the fabric.
func (c *Cluster) plug(link string, ns *testbed.Namespace, addrs []netip.Addr, networks ...netip.Prefix) error {
	var fd *os.File
	err := ns.Do(func() (err error) {
		fd, err = os.Open("/proc/thread-self/ns/net")
		return err
	})
	if err != nil {
		return err
	}
	defer func() { _ = fd.Close() }()

	inFabric := []string{
		fmt.Sprintf("link add %s type veth peer name eth0 netns /proc/%d/fd/%d", link, os.Getpid(), fd.Fd()),
		"link set " + link + " up",
	}
	inNamespace := []string{"link set eth0 up"}
	for _, a := range addrs {
		inNamespace = append(inNamespace, fmt.Sprintf("addr add %v dev eth0%s", hostPrefix(a), nodad(a)))
	}
	for _, a := range fabricAddr {
		inFabric = append(inFabric, fmt.Sprintf("addr add %v dev %s%s", hostPrefix(a), link, nodad(a)))
		inNamespace = append(inNamespace,
			fmt.Sprintf("route add %v dev eth0", hostPrefix(a)),
			fmt.Sprintf("route add %v via %v dev eth0", netip.PrefixFrom(a, 0).Masked(), a))
	}
	for _, a := range addrs {
		inFabric = append(inFabric, fmt.Sprintf("route add %v dev %s", hostPrefix(a), link))
	}
	for _, n := range networks {
		for _, a := range addrs {
			if a.Is4() == n.Addr().Is4() {
				inFabric = append(inFabric, fmt.Sprintf("route add %v via %v dev %s", n, a, link))
			}
		}
	}

	if err := ip(c.fabric, inFabric...); err != nil {
		return err
	}
	return ip(ns, inNamespace...)
}

// unplug deletes a veth pair from the fabric.
func (c *Cluster) unplug(link string) error { return ip(c.fabric, "link del "+link) }

// hostPrefix returns the /32 or /128 prefix of an address.
func hostPrefix(a netip.Addr) netip.Prefix { return netip.PrefixFrom(a, a.BitLen()) }

// nodad returns the flag that skips duplicate address detection for an IPv6 address.
func nodad(a netip.Addr) string {
	if a.Is6() {
		return " nodad"
	}
	return ""
}

// enableForwarding makes a namespace forward packets of both IP families.
func enableForwarding(ns *testbed.Namespace) error {
	for _, family := range []string{"ipv4", "ipv6"} {
		if err := ns.Sysctl("net."+family+".conf.all.forwarding", "1"); err != nil {
			return err
		}
	}
	return nil
}

package intercept

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"syscall"

	"github.com/dnsguard/dnsguard/datapath"
	"github.com/dnsguard/dnsguard/internal/probe"
	"github.com/dnsguard/dnsguard/iptables"
)

// pathKind is a mechanism that brings queries to the listener.
type pathKind uint8

const (
	hostPath   pathKind = iota // host-network clients, by the rules
	podTCPPath                 // pods' TCP, by the datapath
	directPath                 // pods' UDP and TCP, by the rules; see Settings.direct
)

// listenerPath is one way to the listener. Each is set up, checked and enabled on its own, so a
// failure sends only its queries to kube-dns.
type listenerPath struct {
	kind    pathKind
	server  netip.Addr     // the address that clients query; unset for podTCPPath, which serves all
	socket  netip.AddrPort // where the listener receives
	aliases netip.Prefix   // unset for hostPath
}

// direct reports whether the rules bring pods' queries to the listener, without eBPF. They cannot
// check access, and policies would block a ClusterIP that is delivered to the node.
func (s *Settings) direct() bool {
	isClusterIP := func(a netip.Addr) bool { return slices.Contains(s.Rules.ClusterIPs, a) }
	return !s.CheckAccess && !slices.ContainsFunc(s.Servers(), isClusterIP)
}

// paths returns the paths that the settings call for.
func (s *Settings) paths(hasDatapath bool) (paths []listenerPath) {
	if s.RulesOnly {
		return nil
	}
	for _, server := range s.Servers() {
		socket, aliases := s.Rules.Socket(server), s.Aliases4
		if server.Is6() {
			aliases = s.Aliases6
		}
		paths = append(paths, listenerPath{kind: hostPath, server: server, socket: socket})
		tcp := listenerPath{kind: podTCPPath, socket: netip.AddrPortFrom(iptables.ListenerAddr(server), socket.Port()), aliases: aliases}
		switch {
		case s.direct():
			paths = append(paths, listenerPath{directPath, server, socket, aliases})
		case hasDatapath && !slices.Contains(paths, tcp):
			paths = append(paths, tcp)
		}
	}
	return paths
}

// rules returns the configuration of the netfilter rules for the paths.
func (s *Settings) rules(paths []listenerPath, enabled func(listenerPath) bool) iptables.Config {
	c := s.Rules
	l := &c.Listener
	if len(paths) == 0 {
		*l = iptables.Listener{}
	}
	for _, p := range paths {
		if p.kind == hostPath {
			l.Servers = append(l.Servers, p.server)
		}
		switch {
		case !enabled(p), p.kind == hostPath && s.DNSOnHost:
		case p.kind == hostPath:
			l.Host = append(l.Host, p.server)
		case p.kind == directPath:
			l.Pods = append(l.Pods, p.server)
		}
	}
	for _, prefix := range s.Exclude {
		// Leaving pods to the datapath saves a transaction whenever an excluded one starts.
		if s.direct() || !prefix.IsSingleIP() || !s.Pods[prefix.Addr()] {
			l.Exclude = append(l.Exclude, prefix)
		}
	}
	slices.SortFunc(l.Exclude, netip.Prefix.Compare)
	return c
}

func (s *Settings) healthyRules() iptables.Config {
	return s.rules(s.paths(false), func(listenerPath) bool { return true })
}

// Ruleset returns the netfilter rules in nft syntax, as they are when every path works.
func (s *Settings) Ruleset() string { return s.healthyRules().Rules() }

// String names the affected queries in a warning.
func (p listenerPath) String() string {
	switch {
	case p.kind == hostPath:
		return fmt.Sprintf("host-network queries to %v", p.server)
	case p.kind == directPath:
		return fmt.Sprintf("pods' queries to %v", p.server)
	case p.socket.Addr().Is4():
		return "pods' TCP queries over IPv4"
	}
	return "pods' TCP queries over IPv6"
}

// check sends a message along the path and waits for the listener's reply. The error names the
// firewall rules that the path needs.
func (p listenerPath) check(ctx context.Context, device datapath.Device) error {
	private := iptables.ListenerAddr(p.socket.Addr())
	var err error
	var input, output string
	switch p.kind {
	case hostPath:
		err = iptables.CheckRedirect(ctx, p.server)
		if errors.Is(err, syscall.ENETUNREACH) {
			return nil // without a route, no host client uses the address
		}
		input, output = "-i lo", "-m addrtype --dst-type LOCAL"
	case podTCPPath:
		d := &net.Dialer{LocalAddr: &net.TCPAddr{IP: private.AsSlice()}, Control: transparent}
		err = probe.Ping(ctx, d, "tcp", netip.AddrPortFrom(datapath.Reflector(p.aliases), p.socket.Port()))
		input, output = "-i "+iptables.Interface, "-o "+iptables.Interface
	case directPath:
		err = device.Ping(datapath.Reflector(p.aliases), netip.AddrPortFrom(private, 53))
		input, output = "-d "+p.server.String(), "-s "+p.server.String()
	}
	if err == nil {
		return nil
	}
	if errors.Is(err, os.ErrDeadlineExceeded) {
		err = os.ErrDeadlineExceeded // without addresses, so that paths share one warning
	}
	program := "iptables"
	if private.Is6() {
		program = "ip6tables"
	}
	return fmt.Errorf("the listener is unreachable (%w); allow it in the host firewall: `%s -I INPUT %s -j ACCEPT; %[2]s -I OUTPUT %[4]s -j ACCEPT`",
		err, program, input, output)
}

func transparent(_, _ string, c syscall.RawConn) error {
	var err error
	controlErr := c.Control(func(fd uintptr) { err = iptables.Transparent(int(fd)) })
	return errors.Join(controlErr, err)
}

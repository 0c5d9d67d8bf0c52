package agent

import (
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/internal/config"
)

// machine is what settings need to know of the machine.
type machine struct {
	service        string                      // the DNS Service's address, as kubelet tells a pod
	searches       []string                    // of resolv.conf
	nameservers    map[string][]netip.AddrPort // of each file among the upstreams
	addrs          []netip.Addr                // of interfaces, but for loopback
	cilium, antrea bool                        // the network plugin
	coreDNS        coreDNS
}

// nodeResolvConf is the node's file, because the pod has dnsPolicy Default. kubelet appends its
// search domains to those of every pod.
const nodeResolvConf = "/etc/resolv.conf"

// readMachine looks at the machine. A file without nameservers keeps those that it had before.
func readMachine(cfg *config.Config, before machine) machine {
	m := machine{service: os.Getenv(serviceVariable(cfg.Kubernetes.DNSService)), nameservers: map[string][]netip.AddrPort{}, addrs: interfaceAddrs()}
	m.searches, _ = readResolvConf(nodeResolvConf)
	m.cilium = hasInterface("cilium_host", before.cilium)
	m.antrea = hasInterface("antrea-gw0", before.antrea)
	m.coreDNS = readCoreDNS(corefileDir)
	for _, u := range cfg.Upstreams {
		for _, s := range u.Servers {
			if s.File == "" {
				continue
			}
			_, servers := readResolvConf(s.File)
			servers = slices.DeleteFunc(servers, func(a netip.AddrPort) bool { return m.isSelf(cfg.Listen, a) })
			if len(servers) == 0 {
				servers = before.nameservers[s.File]
			}
			m.nameservers[s.File] = servers
		}
	}
	return m
}

// hasInterface reports whether an interface exists, or returns fallback if it cannot check.
// Unlike net.InterfaceByName it does not dump every pod's veth.
func hasInterface(name string, fallback bool) bool {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return fallback
	}
	defer func() { _ = unix.Close(fd) }()
	req, err := unix.NewIfreq(name)
	return err == nil && unix.IoctlIfreq(fd, unix.SIOCGIFINDEX, req) == nil
}

// isSelf tells our own addresses from others': forwarding to them would loop.
func (m *machine) isSelf(listen []netip.AddrPort, server netip.AddrPort) bool {
	a := server.Addr()
	local := a.IsLoopback() || a.IsUnspecified() || slices.Contains(m.addrs, a.Unmap())
	return slices.ContainsFunc(listen, func(l netip.AddrPort) bool {
		return l == server || l.Port() == server.Port() && l.Addr().IsUnspecified() && local
	})
}

// interfaceAddrs returns the addresses of this machine's interfaces, but for loopback.
func interfaceAddrs() []netip.Addr {
	addrs, err := net.InterfaceAddrs()
	if err != nil {
		return nil
	}
	var out []netip.Addr
	for _, a := range addrs {
		if p, err := netip.ParsePrefix(a.String()); err == nil && !p.Addr().IsLoopback() {
			out = append(out, p.Addr().Unmap().WithZone(""))
		}
	}
	return out
}

// serviceVariable is the variable in which kubelet tells every pod of the Service's
// namespace its address.
func serviceVariable(name config.ServiceName) string {
	return strings.ToUpper(strings.ReplaceAll(name.Name, "-", "_")) + "_SERVICE_HOST"
}

// readResolvConf reads a resolv.conf(5): the domains as kubelet does (parseResolvConf; the last
// line counts, and final dots do not), and the nameservers, each once, as libc does. What is no
// address is skipped, and the unspecified one is this host. A file that cannot be read has none.
func readResolvConf(file string) (domains []string, servers []netip.AddrPort) {
	text, _ := os.ReadFile(file)
	for line := range strings.Lines(string(text)) {
		fields := strings.Fields(line)
		switch {
		case len(fields) > 0 && fields[0] == "search":
			domains = nil
			for _, d := range fields[1:] {
				domains = append(domains, strings.TrimSuffix(d, "."))
			}
		case len(fields) > 1 && fields[0] == "nameserver":
			addr, err := netip.ParseAddr(fields[1])
			switch addr = addr.Unmap(); addr {
			case netip.IPv4Unspecified():
				addr = netip.AddrFrom4([4]byte{127, 0, 0, 1})
			case netip.IPv6Unspecified():
				addr = netip.IPv6Loopback()
			}
			if s := netip.AddrPortFrom(addr, dnsPort); err == nil && !slices.Contains(servers, s) {
				servers = append(servers, s)
			}
		}
	}
	return domains, servers
}

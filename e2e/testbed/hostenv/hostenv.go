package hostenv

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"
)

// RequireEnv names the environment variable that, set to 1, turns the skips of
// Missing into failures. `make check` and `make test-long` set it.
const RequireEnv = "DNSGUARD_REQUIRE_KERNEL"

// Missing skips the test because of the missing prerequisite that err describes. If
// RequireEnv is set, the test fails instead.
func Missing(t testing.TB, err error) {
	t.Helper()
	if os.Getenv(RequireEnv) == "1" {
		t.Fatalf("missing prerequisite with %s=1: %v", RequireEnv, err)
	}
	t.Skipf("missing: %v", err)
}

// RequireAddr calls [Missing] unless a socket can be bound to addr. Many containers lack ::1.
func RequireAddr(t testing.TB, addr netip.Addr) {
	t.Helper()
	if err := bind(addr); err != nil {
		Missing(t, fmt.Errorf("the address %v: %w", addr, err))
	}
}

// RequireNoAddr calls [Missing] if a socket can be bound to addr. Hosts that run keepalived or
// HAProxy often allow that for every address.
func RequireNoAddr(t testing.TB, addr netip.Addr) {
	t.Helper()
	if bind(addr) == nil {
		Missing(t, fmt.Errorf("a host on which %v cannot be bound; see the sysctl ip_nonlocal_bind", addr))
	}
}

func bind(addr netip.Addr) error {
	conn, err := net.ListenUDP("udp", &net.UDPAddr{IP: addr.AsSlice()})
	if err != nil {
		return err
	}
	return conn.Close()
}

// RequireRefused calls [Missing] unless a UDP query to addr gets an ICMP port unreachable error.
// A firewall rule against ping often drops all ICMP, even on loopback.
func RequireRefused(t testing.TB, addr netip.AddrPort) {
	t.Helper()
	if !errors.Is(query(addr), syscall.ECONNREFUSED) {
		Missing(t, errors.New("ICMP errors on loopback; see the host's firewall"))
	}
}

// RequireNoDNS calls [Missing] if a DNS server answers on UDP port 53 of addr. By default, dnsmasq
// answers on every loopback address.
func RequireNoDNS(t testing.TB, addr netip.Addr) {
	t.Helper()
	if query(netip.AddrPortFrom(addr, 53)) == nil {
		Missing(t, fmt.Errorf("a host on which no DNS server answers at %v", addr))
	}
}

func query(server netip.AddrPort) error {
	client := dns.Client{Timeout: 10 * time.Second} // allows for a host that stalls
	_, _, err := client.Exchange(new(dns.Msg).SetQuestion("localhost.", dns.TypeA), server.String())
	return err
}

// SocketDir returns a directory for Unix sockets, which is removed when the test ends. A socket's
// path has at most 107 bytes (see unix(7)), which t.TempDir or TMPDIR alone can exceed.
func SocketDir(t testing.TB) string {
	t.Helper()
	dir, err := os.MkdirTemp("/tmp", "dnsguard") //nolint:usetesting // see above
	if err != nil {
		return t.TempDir() // in a sandbox, only TMPDIR may be writable
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	return dir
}

// UnsetTempDirIfRoot makes root use /tmp. Call it in packages that run the daemon in the test's own
// process. The daemon drops that process's capabilities, and root could then no longer write to a
// TMPDIR or GOTMPDIR that "sudo -E" inherited from a user.
func UnsetTempDirIfRoot() {
	if os.Geteuid() != 0 {
		return
	}
	probe, err := os.MkdirTemp("/tmp", "dnsguard")
	if err != nil {
		return // in a sandbox, only TMPDIR may be writable
	}
	_ = os.Remove(probe)
	_ = os.Unsetenv("TMPDIR") // cannot fail for a valid name
	_ = os.Unsetenv("GOTMPDIR")
}

// clusterVariable matches the names of the environment variables that dnsguard or client-go reads.
// It omits those for a proxy, which the go command needs and which do not apply to loopback.
var clusterVariable = regexp.MustCompile(`^(KUBE.*|NODE_NAME|POD_NAMESPACE|RELEASE_NAME|DISABLE_HTTP2|HTTP2_.*)$`)

// UnsetClusterVariables removes the environment variables that describe a cluster or tune client-go,
// such as those of a CI job that runs in a pod. Call it before any test or daemon starts.
func UnsetClusterVariables() {
	for _, variable := range os.Environ() {
		if name, _, _ := strings.Cut(variable, "="); clusterVariable.MatchString(name) {
			_ = os.Unsetenv(name) // cannot fail for an existing name
		}
	}
}

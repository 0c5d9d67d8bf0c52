//go:build linux

package iptables

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

var update = flag.Bool("update", false, "rewrite the golden files")

// The testbed's ClusterIPs, and link-local nameserver addresses.
var (
	vip4  = netip.MustParseAddr("10.96.0.10")
	vip6  = netip.MustParseAddr("fd00:10:96::a")
	link4 = netip.MustParseAddr("169.254.20.10")
	link6 = netip.MustParseAddr("fd53:dd:20::10")
)

func testConfig() Config {
	return Config{
		Addresses:  []netip.Addr{link4, link6},
		ClusterIPs: []netip.Addr{vip4, vip6},
		Zone:       5353,
		Listener:   Listener{Port: 9553, HeartbeatTimeout: 30 * time.Second},
	}
}

// fixture is a node with a client pod and two DNS pods. Like pods on another node,
// the DNS pods have no route back to a nameserver address.
type fixture struct {
	*testbed.Testbed
	dns     []*testbed.DNSPod
	pod     *testbed.Pod
	manager Manager
}

func newFixture(t *testing.T) *fixture {
	t.Helper()
	l := testenv.New(t)
	f := &fixture{Testbed: l, dns: testenv.AddDNS(t, l, "dns-a", "dns-b"), pod: testenv.AddPod(t, l, "client")}
	t.Cleanup(f.kill)
	for _, p := range f.dns {
		for _, a := range []netip.Addr{vip4, vip6, link4, link6} {
			shell(t, p.Namespace, fmt.Sprintf("ip route add blackhole %v", a))
		}
	}
	return f
}

// shell runs a script in a namespace and returns what it prints.
func shell(t *testing.T, ns *testbed.Namespace, script string) string {
	t.Helper()
	var out bytes.Buffer
	err := ns.Do(func() error {
		cmd := exec.CommandContext(t.Context(), "sh", "-ec", script)
		cmd.Stdout = &out
		cmd.Stderr = &out
		return cmd.Run()
	})
	if err != nil {
		t.Fatalf("%s: %v\n%s", script, err, out.String())
	}
	return out.String()
}

func noError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// sync installs the tables and fails the test on an error.
func (f *fixture) sync(t *testing.T, c Config) (status Status) {
	t.Helper()
	noError(t, f.Node.Do(func() error {
		// A probe that times out, as in a stall, leaves the decision to the next Sync.
		for range 3 {
			start := time.Now()
			status = f.manager.Sync(c)
			if status.FailOpenErr != nil || status.ListenerErr != nil || time.Since(start) < probeTimeout {
				break
			}
		}
		return errors.Join(status.FailOpenErr, status.ListenerErr)
	}))
	return status
}

// kill does to the manager what SIGKILL would: it only closes the sockets.
func (f *fixture) kill() {
	f.manager.failOpen.close()
	f.manager.listener.close()
}

func (f *fixture) beat(t *testing.T, then ...func(*Heartbeat)) {
	t.Helper()
	noError(t, f.Node.Do(func() error {
		var h Heartbeat
		h.Beat()
		for _, signal := range then {
			signal(&h)
		}
		return h.Close()
	}))
}

// query sends four queries to each address, from the pod and the node over UDP and
// TCP, and returns the failures.
func (f *fixture) query(t *testing.T, timeout time.Duration, addrs ...netip.Addr) (failures []string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	failed := make(chan error)
	n := 0
	for _, a := range addrs {
		for _, from := range []*testbed.Namespace{f.pod.Namespace, f.Node.Namespace} {
			for _, network := range []string{"udp", "tcp"} {
				n++
				go func() {
					_, err := testbed.Query(ctx, from, network, netip.AddrPortFrom(a, 53), "www.example.com", dns.TypeA)
					if err != nil {
						err = fmt.Errorf("%v: %w", from, err)
					}
					failed <- err
				}()
			}
		}
	}
	for range n {
		if err := <-failed; err != nil {
			failures = append(failures, err.Error())
		}
	}
	return failures
}

// coreDNS returns the number of queries that the DNS pods received.
func (f *fixture) coreDNS() (n int) {
	for _, p := range f.dns {
		udp, tcp := p.Server.Total()
		n += udp + tcp
	}
	return n
}

const (
	replyTimeoutUnderLoad = time.Minute            // when a reply is expected
	noReplyTimeout        = 300 * time.Millisecond // when none is
)

// golden compares text with testdata/name.
func golden(t *testing.T, name, got string) {
	t.Helper()
	path := filepath.Join("testdata", name)
	if *update {
		if err := os.WriteFile(path, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(string(want), got); diff != "" {
		t.Errorf("%s (-want +got):\n%s", name, diff)
	}
}

// nodeLocal returns a script that sets a node up as NodeLocal DNSCache does (initIptables
// in cmd/node-cache/app/cache_app.go). It uses a bridge, since some kernels lack the
// dummy driver. In a container, iptables-legacy needs the host to have loaded ip_tables and
// ip6_tables (CONTRIBUTING.md).
func nodeLocal(program string, addrs ...netip.Addr) string {
	var b strings.Builder
	b.WriteString("ip link add nodelocaldns type bridge\n")
	for _, a := range addrs {
		iptables := program
		if a.Is6() {
			iptables = strings.Replace(program, "iptables", "ip6tables", 1)
		}
		fmt.Fprintf(&b, "ip addr add %v dev nodelocaldns\n", a)
		for _, proto := range []string{"tcp", "udp"} {
			for _, r := range []string{
				"-t raw -I PREROUTING -p %s -d %v --dport 53 -j NOTRACK",
				"-t filter -I INPUT -p %s -d %v --dport 53 -j ACCEPT",
				"-t raw -I OUTPUT -p %s -s %v --sport 53 -j NOTRACK",
				"-t filter -I OUTPUT -p %s -s %v --sport 53 -j ACCEPT",
				"-t raw -I OUTPUT -p %s -d %v --dport 53 -j NOTRACK",
			} {
				fmt.Fprintf(&b, iptables+" -w "+r+` -m comment --comment "NodeLocal DNS Cache: "`+"\n", proto, a)
			}
		}
		fmt.Fprintf(&b, iptables+" -w -t raw -I OUTPUT -p tcp -d %v --dport 8080 -j NOTRACK\n", a)
		fmt.Fprintf(&b, iptables+" -w -t raw -I OUTPUT -p tcp -s %v --sport 8080 -j NOTRACK\n", a)
	}
	return b.String()
}

package iptables

import (
	"bytes"
	"context"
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

// Addresses of the laboratory's kube-dns, and link-local ones.
var (
	vip4  = netip.MustParseAddr("10.96.0.10")
	vip6  = netip.MustParseAddr("fd00:10:96::a")
	link4 = netip.MustParseAddr("169.254.20.10")
	link6 = netip.MustParseAddr("fd53:dd:20::10")
)

func testConfig() Config {
	return Config{Addresses: []netip.Addr{link4, link6}, ClusterIPs: []netip.Addr{vip4, vip6}}
}

// scene is a laboratory with two DNS pods that know no way to the node's
// nameserver addresses, as pods of another node, and a client pod.
type scene struct {
	*testbed.Testbed
	dns []*testbed.DNSPod
	pod *testbed.Pod
}

func newScene(t *testing.T) *scene {
	t.Helper()
	l := testenv.New(t)
	s := &scene{Testbed: l, dns: testenv.AddDNS(t, l, "dns-a", "dns-b"), pod: testenv.AddPod(t, l, "client")}
	for _, p := range s.dns {
		for _, a := range []netip.Addr{vip4, vip6, link4, link6} {
			shell(t, p.Namespace, fmt.Sprintf("ip route add blackhole %v", a))
		}
	}
	return s
}

// shell runs a script in a namespace and returns what it prints.
func shell(t *testing.T, ns *testbed.Namespace, script string) string {
	t.Helper()
	var out bytes.Buffer
	err := ns.Do(func() error {
		cmd := exec.CommandContext(t.Context(), "sh", "-ec", script)
		cmd.Stdout, cmd.Stderr = &out, &out
		return cmd.Run()
	})
	if err != nil {
		t.Fatalf("%s: %v\n%s", script, err, out.String())
	}
	return out.String()
}

// keep runs Run on the node until the test ends or stop is called. It returns
// when the first result is there; await returns the first that satisfies.
func (s *scene) keep(t *testing.T, c Config) (await func(func(Status) bool) Status, stop func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	results, done := make(chan Status, 100), make(chan error, 1)
	go func() {
		done <- s.Node.Do(func() error {
			Run(ctx, c, func(s Status) { results <- s })
			return nil
		})
	}()
	stop = func() {
		cancel()
		<-done
		done <- nil
	}
	t.Cleanup(stop)
	await = func(satisfies func(Status) bool) Status {
		t.Helper()
		timeout := time.After(20 * time.Second)
		for {
			select {
			case s := <-results:
				if satisfies(s) {
					return s
				}
				t.Logf("passing: %+v", s)
			case <-timeout:
				t.Fatal("the status does not come")
			}
		}
	}
	return await, stop
}

// ask asks each address from the pod and the node, over UDP and TCP, all at once,
// and returns the failures.
func (s *scene) ask(t *testing.T, timeout time.Duration, addrs ...netip.Addr) (failures []string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	failed := make(chan error)
	n := 0
	for _, a := range addrs {
		for _, from := range []*testbed.Namespace{s.pod.Namespace, s.Node.Namespace} {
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

// coreDNS returns how many queries the DNS pods have had.
func (s *scene) coreDNS() (n int) {
	for _, p := range s.dns {
		udp, tcp := p.Server.Total()
		n += udp + tcp
	}
	return n
}

// Time for an answer on a busy machine, and to call an address dead.
const (
	patience = 5 * time.Second
	moment   = 300 * time.Millisecond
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

// nodeLocal is what NodeLocal DNSCache does to a node for two addresses, and
// leaves there when it is killed: cmd/node-cache/app/cache_app.go, initIptables.
// (These machines have no dummy interfaces.)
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

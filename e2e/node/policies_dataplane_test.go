//go:build linux && system

package node

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/miekg/dns"
	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// TestDataplanePolicies has pods under each kind of policy ask for a name that another pod has
// cached.
func TestDataplanePolicies(t *testing.T) {
	t.Parallel()
	forEachDataplane(t, func(t *testing.T, l dataplaneLayout, guarded bool) {
		n, dataplane := newDataplaneNode(t, l)
		denied, shutOut := n.addPod("default/denied"), n.addPod("default/shut-out")
		must(t, errors.Join(dataplane.SetPolicy(denied, testbed.Policy{Deny: true}), dataplane.ShutOut(n.dns[0].Pod, shutOut), dataplane.ShutOut(n.dns[1].Pod, shutOut)))
		// The probes' name is in the cluster domain. A proxy that forwards it is the harder case.
		rules := map[string]testbed.DNSRule{
			"transparent":    {Allow: "cluster.local"},
			"new-id":         {Allow: "cluster.local", NewID: true},
			"as-node":        {Allow: "cluster.local", AsNode: true, NewID: true},
			"refuses-probes": {Allow: "web."},
			"denies-probes":  {Allow: "web.", Rcode: dns.RcodeNameError},
		}
		proxied := map[string]*testbed.Pod{}
		for name, rule := range rules {
			proxied[name] = n.addPod("default/" + name)
			must(t, dataplane.SetPolicy(proxied[name], testbed.Policy{DNS: &rule}))
		}
		web := n.addWebService()
		d := n.startIf(guarded, besideDataplane)
		await(t, "the Service web", func() bool { return n.coreDNSReturns(serviceName("web"), web.Addr().String()) })
		if guarded {
			n.awaitServedFromCache(n.pod)
		}

		var pods sync.WaitGroup
		for name, pod := range proxied {
			pods.Go(func() {
				refusal := map[bool]string{false: "REFUSED", true: "NXDOMAIN"}[rules[name].Rcode != 0]
				if diff := cmp.Diff(map[string]int{refusal: 10 * len(n.families())}, n.rcodes(pod, cachedName)); diff != "" {
					t.Errorf("%s asks for a forbidden name (-want +got):\n%s", name, diff)
				}
				if connects(pod, web, time.Second) {
					t.Errorf("%s connects to web without having resolved it", name)
				}
				// The Service is headless, so it stays cached for only 100 ms.
				if err := n.query(n.pod.Namespace, "udp", clusterIP4, serviceName("web")); err != nil {
					t.Error(err)
				}
				if got := n.getaddrinfo(testbed.Glibc, pod.Namespace, clusterIP4, "web"); got != web.Addr().String() {
					t.Errorf("%s: web = %s", name, got)
				}
				if !connects(pod, web, eventually) {
					t.Errorf("%s cannot connect to web after resolving it", name)
				}
			})
		}
		var streams []*stream
		for _, pod := range []*testbed.Pod{denied, shutOut} {
			for _, f := range n.families() {
				streams = append(streams, &stream{name: pod.Name, ns: pod.Namespace, load: cachedLoad(f.clusterIP, 20, 30)})
				streams[len(streams)-1].load.Timeout = time.Second
			}
		}
		if failed := drive(t, streams)(); failed != 30*len(streams) {
			t.Errorf("pods without access got %d answers", 30*len(streams)-failed)
		}
		pods.Wait()
		if guarded {
			families := len(n.families())
			awaitNoError(t, func() error {
				for _, pod := range proxied { // a probe that timed out is repeated only after a query
					for _, f := range n.families() {
						n.answers(pod.Namespace, "udp", f.clusterIP, cachedName)
					}
				}
				indirect, allowed := d.clients("indirect"), d.clients("allowed")
				if want := len(rules) * families; indirect != want || allowed != families {
					return fmt.Errorf("%d clients are indirect and %d allowed, want %d and %d", indirect, allowed, want, families)
				}
				return nil
			})
		}
	})
}

// addWebService adds a headless Service "web" with one pod, and returns the pod's TCP port.
func (n *node) addWebService() netip.AddrPort {
	n.t.Helper()
	pod := n.addPod("default/web")
	addr := netip.AddrPortFrom(pod.IP4, 80)
	var listener net.Listener
	must(n.t, pod.Do(func() (err error) {
		listener, err = net.ListenTCP("tcp", net.TCPAddrFromAddrPort(addr))
		return err
	}))
	n.t.Cleanup(func() { listener.Close() })
	n.update(func(c *cluster) {
		c.services["default/web"] = testbed.ServiceSpec{Hosts: map[string]string{"a": pod.IP4.String()}}
	})
	return addr
}

func connects(from *testbed.Pod, to netip.AddrPort, timeout time.Duration) bool {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	conn, err := from.Dial(ctx, "tcp", to.String())
	return err == nil && conn.Close() == nil
}

// TestDataplaneNewDNSPolicy adds a rule to a running pod.
func TestDataplaneNewDNSPolicy(t *testing.T) {
	t.Parallel()
	n := newRemoteDNSNode(t)
	dataplane := testenv.StartDataplane(t, n.Testbed, ciliumWith(testbed.InTC, testbed.Native).DataplaneConfig)
	open, restricted := n.addPod("dns-check/open"), n.addPod("dns-check/restricted")
	d := n.startCache(besideDataplane)
	n.awaitServedFromCache(open)
	// Past its first lease, which is short on any node.
	for start := time.Now(); time.Since(start) < ciliumLease; time.Sleep(100 * time.Millisecond) {
		n.awaitServedFromCache(restricted)
	}

	must(t, dataplane.SetPolicy(restricted, testbed.Policy{DNS: &testbed.DNSRule{Allow: "cluster.local"}}))
	await(t, "the lease to end", func() bool { // the usual one of 30 s would outlast the wait
		n.rcodes(restricted, cachedName)
		return d.clients("indirect") == len(n.families())
	})
	if diff := cmp.Diff(map[string]int{"REFUSED": 10 * len(n.families())}, n.rcodes(restricted, cachedName)); diff != "" {
		t.Errorf("after the rule was added (-want +got):\n%s", diff)
	}
	n.awaitServedFromCache(open)
	d.awaitDiagnosis(exitOK, "Queries from dns-check/restricted bypass the cache: their replies come from a DNS proxy")
	_, explanation := n.command("explain", "--config", d.config, "--pod", "dns-check/restricted", cachedName)
	if !strings.Contains(explanation, "access: through a DNS proxy") {
		t.Errorf("explain does not mention the proxy:\n%s", explanation)
	}
}

// TestDataplaneLeaseCannotBeForged gives the attackers each probe of a denied pod, with its port
// and ID.
func TestDataplaneLeaseCannotBeForged(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.declareLocal(n.dns...)
	n.setEndpoints(n.dns[0])
	dataplane := testenv.StartDataplane(t, n.Testbed, ciliumWith(testbed.AtSocket, testbed.VXLAN).DataplaneConfig)
	remote, err := n.AddRemotePod("remote")
	must(t, err)
	remoteSocket := bindForeign(t, remote, remote.Endpoints()[0])
	neighbour := n.addPod("evil/neighbour")
	// sendFrom sends a reply with the endpoint's address.
	sendFrom := func(pod *testbed.Pod) func(reply []byte) {
		socket, mac := packetSocket(t, pod.Namespace, "eth0"), linkAttrs(t, n.Node.Namespace, pod.HostLink()).HardwareAddr
		return func(reply []byte) { socket.Write(slices.Concat(mac, reply[len(mac):])) }
	}
	fromRemote := func(reply []byte) {
		remoteSocket.WriteTo(reply[udpPayload:], &net.UDPAddr{IP: reply[ipDestination : ipDestination+4], Port: int(binary.BigEndian.Uint16(reply[udpDestination:]))})
	}
	victims := []*testbed.Pod{n.addPod("evil/a"), n.addPod("evil/b"), n.addPod("evil/c"), n.addPod("evil/d")}
	d := n.startCache(besideDataplane)
	n.awaitServedFromCache(n.pod)

	for i, tt := range []struct {
		forger string
		send   func(reply []byte)
		lease  bool
	}{
		{"the pod itself", sendFrom(victims[0]), false},
		{"a neighbour", sendFrom(neighbour), false},
		{"a pod of another node", fromRemote, false},
		{"the DNS pod, which shows that the forgery is exact", sendFrom(n.dns[0].Pod), true},
	} {
		pod := victims[i]
		must(t, dataplane.SetPolicy(pod, testbed.Policy{Deny: true}))
		var forged atomic.Int64
		stop := forgeReplies(packetSocket(t, n.Node.Namespace, pod.HostLink()), func(reply []byte) {
			tt.send(reply)
			forged.Add(1)
		})
		await(t, "a probe to be forged", func() bool {
			n.tryQuery(pod, "udp", clusterIP4, cachedName, dns.TypeA, 200*time.Millisecond)
			return forged.Load() > 0
		})
		load := cachedLoad(clusterIP4, 20, 10)
		load.Timeout = 500 * time.Millisecond
		answered := load.Queries - drive(t, []*stream{{name: tt.forger, ns: pod.Namespace, load: load}})()
		if tt.lease {
			await(t, "an answer", func() bool { return n.answers(pod.Namespace, "udp", clusterIP4, cachedName) })
		}
		stop()
		if answered > 0 && !tt.lease {
			t.Errorf("%s: after %d forged replies, %d queries were answered", tt.forger, forged.Load(), answered)
		}
	}
	if got := d.clients("allowed"); got != len(n.families())+1 {
		t.Errorf("%v clients are allowed", got)
	}
}

// Offsets in a frame with IPv4 and UDP.
const (
	ipSource, ipDestination   = 26, 30
	udpSource, udpDestination = 34, 36
	udpChecksum, udpPayload   = 40, 42
)

// packetSocket sends and receives the frames of an interface.
func packetSocket(t *testing.T, ns *testbed.Namespace, iface string) *os.File {
	t.Helper()
	var fd int
	addr := &unix.SockaddrLinklayer{
		Protocol: binary.NativeEndian.Uint16([]byte{0, unix.ETH_P_ALL}),
		Ifindex:  linkAttrs(t, ns, iface).Index,
	}
	must(t, ns.Do(func() (err error) {
		fd, err = unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
		if err != nil {
			return err
		}
		return unix.Bind(fd, addr)
	}))
	file := os.NewFile(uintptr(fd), iface)
	t.Cleanup(func() { file.Close() })
	return file
}

func isSOAQuery(packed []byte) bool {
	var q dns.Msg
	if q.Unpack(packed) != nil {
		return false
	}
	return !q.Response && len(q.Question) == 1 && q.Question[0].Qtype == dns.TypeSOA
}

// forgeReplies calls send with the frame that answers each IPv4 probe on veth, until stop is
// called.
func forgeReplies(veth *os.File, send func(reply []byte)) (stop func()) {
	var reader sync.WaitGroup
	reader.Go(func() {
		for buf := make([]byte, 1500); ; {
			size, err := veth.Read(buf)
			if err != nil {
				return
			}
			probe := buf[:size]
			if size <= udpPayload || !isSOAQuery(probe[udpPayload:]) {
				continue
			}
			reply := slices.Concat(
				probe[:ipSource],
				probe[ipDestination:udpSource], probe[ipSource:ipDestination], // swapped addresses
				probe[udpDestination:udpDestination+2], probe[udpSource:udpDestination], // swapped ports
				probe[udpDestination+2:udpChecksum],
				[]byte{0, 0}, // no checksum
				probe[udpPayload:],
			)
			reply[udpPayload+2] |= 0x80 // QR
			send(reply)
		}
	})
	return func() {
		veth.Close()
		reader.Wait()
	}
}

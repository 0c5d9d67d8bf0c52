//go:build linux && system

package node

import (
	"bytes"
	"fmt"
	"io"
	"net"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// TestNodeLargeAnswerBursts has a pod request a cached 60 KB answer faster than the daemon can send
// it on a busy core. That must not pause the node.
func TestNodeLargeAnswerBursts(t *testing.T) {
	testenv.RequireSpeed(t)
	const name, rate, period = "huge.example.", 5000, 1500 * time.Millisecond // of bursts of 1 s
	text := "@ 300 SOA ns hostmaster 1 7200 1800 86400 60\n"
	for subnet := range 15 {
		text += fmt.Sprintf("$GENERATE 1-250 @ 300 A 10.1.%d.$\n", subnet)
	}
	zone, err := testbed.ParseZone(name, text)
	must(t, err)
	query, err := new(dns.Msg).SetQuestion(name, dns.TypeA).SetEdns0(dns.MaxMsgSize, false).Pack()
	must(t, err)

	for _, tt := range []struct {
		network                   string
		message                   []byte
		sockets, messages, bursts int // messages are per burst
		request                   int // of CPU in millicores, beside a workload with 2000
	}{
		{"udp", query, 1, rate, 4, 500},
		{"tcp", bytes.Repeat(testbed.Frame(query), 100), 90, 3 * 90, 2, 2000},
	} {
		t.Run(tt.network, func(t *testing.T) {
			core, n := newBusyCore(t), newCoreDNSNode(t, testbed.KubeadmCorefile)
			must(t, core.daemon.Request(tt.request))
			n.external.Server.SetZones(zone, testbed.ExternalZone(), testbed.RootZone())
			attacker := n.addPod("evil/attacker")
			n.spareKubeDNS(attacker, "\x04huge")
			n.bystanders(time.Second)() // the control, without dnsguard or a flood

			d := n.startIf(true)
			must(t, n.query(attacker.Namespace, "tcp", clusterIP4, name))
			for range 2 { // for expectUnpaused: a miss could wait behind the backlog until it is reinjected early
				must(t, n.query(n.pod.Namespace, "udp", clusterIP4, cachedName))
			}
			sockets := make([]net.Conn, tt.sockets)
			for i := range sockets {
				sockets[i] = clientPath{attacker.Namespace, tt.network}.dial(t, clusterIP4).Conn
				go func() { _, _ = io.Copy(io.Discard, sockets[i]) }() // until the socket is closed
			}
			defer core.starve(d)()
			wait := n.bystanders(time.Duration(tt.bursts) * period)
			for range tt.bursts {
				start := time.Now()
				for i := range tt.messages {
					after(start, time.Duration(i)*time.Second/time.Duration(tt.messages))
					_, _ = sockets[i%len(sockets)].Write(tt.message) // the attacker may be reset
				}
				after(start, period)
			}
			wait()
			if d.metric("dnsguard_responses_total", `source="cache"`) == 0 {
				t.Error("the answer was not cached")
			}
			d.expectUnpaused()
		})
	}
}

// TestNodeMissFlood is like TestNodeLargeAnswerBursts, with queries for new names.
func TestNodeMissFlood(t *testing.T) {
	testenv.RequireSpeed(t)
	const seconds, rate = 3, 10000
	core, n := newBusyCore(t), newNode(t)
	must(t, core.daemon.Request(2000))
	attacker := n.addPod("evil/attacker")
	d := n.startIf(true)
	must(t, n.query(attacker.Namespace, "udp", clusterIP4, cachedName))
	n.spareKubeDNS(attacker, "\x08000") // the sequence number
	defer core.starve(d)()
	flood := uncachedLoad(clusterIP4, rate, seconds*rate)
	flood.Sockets, flood.Timeout = 8, time.Millisecond
	flooded := drive(t, streamsOver([]clientPath{{attacker.Namespace, "udp"}}, flood))
	n.bystanders(seconds * time.Second)()
	flooded()
	d.expectUnpaused()
}

// spareKubeDNS drops a pod's bypassed UDP queries for the names that start with prefix, in wire
// format. Its flood would otherwise overload kube-dns, as it does without dnsguard.
func (n *node) spareKubeDNS(pod *testbed.Pod, prefix string) {
	n.t.Helper()
	// The name follows 8 bytes of UDP header and 12 of DNS header.
	nft(n.t, n.Node.Namespace, fmt.Sprintf(`table ip spare { chain forward {
		type filter hook forward priority 0; ip saddr %v udp dport 53 @th,160,%d %#x drop
	}; }`, pod.IP4, 8*len(prefix), prefix))
}

func (d *daemon) expectUnpaused() {
	d.t.Helper()
	d.t.Logf("%v queries were reinjected", d.metric("dnsguard_intercept_bypassed_total", "overload"))
	if intercepted := d.n.intercepted(d.n.pod, clusterIP4); d.pauses() > 0 || !intercepted {
		d.t.Errorf("%d pauses, want none; other pods are intercepted: %v", d.pauses(), intercepted)
	}
}

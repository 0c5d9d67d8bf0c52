//go:build linux && system

// Guarantee: the debug log explains the daemon's decisions, and a pod cannot flood it.

package node

import (
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"
)

func TestDebugLog(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	allowed := n.addPod("shop/frontend")
	denied := n.addPod("shop/batch")
	spoofer := n.addPod("shop/spoofer")
	n.denyEgress(denied.IP4)
	started := time.Now()
	d := n.start("a", append(intercepting(n), shortHeartbeat)...)
	expect := func(texts ...string) {
		t.Helper()
		t.Log(d.awaitLog(texts...))
	}

	n.awaitIntercepted(allowed, clusterIP4)
	expect("verdict changed", "pod=shop/frontend", "to=allowed", "pod_probes=")
	d.awaitDenied(denied, clusterIP4)
	expect("verdict changed", "pod=shop/batch", "to=denied", "pod_probes=12", "node_answered=")

	query, err := new(dns.Msg).SetQuestion(cachedName, dns.TypeA).Pack()
	must(t, err)
	nextAddress := n.manyAddresses(spoofer)
	const clientsPerVeth = 32
	await(t, "verdicts on spoofed addresses", func() bool {
		for range clientsPerVeth {
			conn := bindForeign(t, spoofer, netip.AddrPortFrom(nextAddress(), 0))
			_, err := conn.WriteTo(query, net.UDPAddrFromAddrPort(clusterIP4))
			must(t, err)
			conn.Close()
		}
		return d.metric("dnsguard_intercept_clients", `"allowed"`) >= clientsPerVeth
	})

	// An idle watchdog sleeps for up to 2.5 s. The rest of the stall must exceed shortHeartbeat.
	d.stall(8 * time.Second)
	expect("pause changed", "to=suspended", "average_delay=")

	n.crashDNS()
	expect("health changed", `upstream="DNS Service"`, "to=outage", "node_probes=12 node_answered=0")
	expect("pause changed", "to=serving")

	d.stop() // logs the number of dropped records
	const recordsPerMinute = 20
	limit := recordsPerMinute * int(1+time.Since(started).Minutes())
	if got := strings.Count(d.log.String(), "pod=shop/spoofer"); got == 0 || got > limit {
		t.Errorf("%d records about the spoofing pod, want 1 to %d", got, limit)
	}
	expect("debug records dropped", "about=pod")
}

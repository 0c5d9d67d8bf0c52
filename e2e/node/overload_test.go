package node

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// limitBandwidth queues what the node forwards from a pod in front of a slow link, as the CNI
// plugin bandwidth does.
func (n *node) limitBandwidth(pod *testbed.Pod) {
	n.t.Helper()
	veth := fmt.Sprint("veth", pod.IP4.As4()[3])
	for _, command := range []string{
		"ip link add limit0 up type ifb",
		"tc qdisc add dev limit0 root tbf rate 8kbit burst 2k limit 16m",
		"tc qdisc add dev " + veth + " ingress",
		"tc filter add dev " + veth + " ingress protocol ip u32 match u32 0 0 action mirred egress redirect dev limit0",
	} {
		args := strings.Fields(command)
		n.run(args[0], args[1:]...)
	}
}

// TestNodeDeadNameFlood has two neighbours fill the packet table with queries that kube-dns never
// answers. The reinjected queries of one of them pile up behind its bandwidth limit.
func TestNodeDeadNameFlood(t *testing.T) {
	testenv.RequireSpeed(t)
	const seconds, floodRate, rate = 6, 4000, 40
	dead := strings.Repeat("dead.", 40) + "example.com."
	withControl(t, func(t *testing.T, guarded bool) {
		n := newCoreDNSNode(t, testbed.KubeadmCorefile)
		for _, pod := range n.dns {
			nft(t, pod.Namespace, fmt.Sprintf("table inet dead { chain input { type filter hook input priority 0; udp dport 53 udp length > %d drop; }; }", len(dead)))
		}
		limited := n.addPod("evil/limited")
		n.limitBandwidth(limited)
		flood := testbed.Load{Server: clusterIP4, Names: []string{dead}, Rate: floodRate, Queries: seconds * floodRate, Sockets: 200, Timeout: time.Millisecond}
		floods := streamsOver([]clientPath{{limited.Namespace, "udp"}, {n.addPod("evil/flood").Namespace, "udp"}}, flood)
		if guarded {
			d := n.start("a", intercepting(n)...)
			defer func() {
				if lost := d.metric("dnsguard_intercept_dropped_total", "send_failed"); lost > 0 {
					t.Errorf("%v queries could not be reinjected", lost)
				}
			}()
		}
		defer drive(t, floods)()
		if failed := drive(t, streamsOver(n.clientPaths(), uncachedLoad(clusterIP4, rate, seconds*rate)))(); failed > 0 {
			t.Errorf("%d queries of other clients failed", failed)
		}
	})
}

//go:build linux && long

package node

import (
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/hostenv"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
	"github.com/dnsguard/dnsguard/internal/admin/inspect"
)

// expectSmallGrowth fails the test if do adds more than 32 MiB to the daemon's group.
func expectSmallGrowth(t *testing.T, group *testenv.MemoryGroup, do func()) {
	t.Helper()
	before, err := group.Unreclaimable()
	must(t, err)
	t.Logf("%.1f MiB before", mib(before))
	marks := watch(t, group)
	defer marks.expectWithin(t, group, before+32<<20)
	do()
}

// queryFromNewPorts sends queries for an uncached name, each from a new socket as libc does.
func queryFromNewPorts(t *testing.T, pod *testbed.Pod, count int) {
	t.Helper()
	query, err := new(dns.Msg).SetQuestion("new.uncached.example.com.", dns.TypeA).Pack()
	must(t, err)
	to := &unix.SockaddrInet4{Port: 53, Addr: clusterIP4.Addr().As4()}
	must(t, pod.Do(func() error {
		for i := range count {
			fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
			if err != nil {
				return err
			}
			from := &unix.SockaddrInet4{Port: 32768 + i}
			if err := errors.Join(unix.Bind(fd, from), unix.Sendto(fd, query, 0, to), unix.Close(fd)); err != nil {
				return err
			}
			if i%100 == 0 {
				time.Sleep(time.Millisecond)
			}
		}
		return nil
	}))
}

// In an outage, each uncached lookup leaves a conntrack entry. The runbook's commands must not
// take the daemon near its memory limit then.
func TestCommandsWithManyFlows(t *testing.T) {
	const pods, flowsPerPod = 10, 25_000
	group := testenv.NewMemoryGroup(t, memoryLimit)
	n := newNode(t)
	const sysctl = "net.netfilter.nf_conntrack_max"
	limit, err := strconv.Atoi(strings.TrimSpace(n.run("sysctl", "-n", sysctl)))
	must(t, err)
	if limit < pods*flowsPerPod {
		hostenv.Missing(t, fmt.Errorf("room for %d conntrack entries: raise the host's %s from %d", pods*flowsPerPod, sysctl, limit))
	}
	d := n.startIn(group, "log: {level: error}")
	defer d.stop()
	n.awaitIntercepted(n.pod, clusterIP4)

	// The default of 30 s would make the number of entries depend on the host's speed.
	must(t, n.Node.Sysctl("net.netfilter.nf_conntrack_udp_timeout", "600"))
	for _, pod := range n.dns {
		nft(t, pod.Namespace, "table inet down { chain c { type filter hook input priority 0; th dport 53 drop; }; }")
	}
	d.awaitState("outage")
	for i := range pods {
		queryFromNewPorts(t, n.addPod(fmt.Sprint("shop/app", i)), flowsPerPod)
	}
	await(t, "the entries", func() bool { return d.metric("dnsguard_conntrack_entries") > 0.98*pods*flowsPerPod })

	expectSmallGrowth(t, group, func() {
		if _, out := n.command("status", "--config", d.config, "-o", "json"); !json.Valid([]byte(out)) || strings.Contains(out, "cannot be read") {
			t.Errorf("status: %s", out)
		}
		for filter, want := range map[string]bool{"--stale=false": true, "--stale": false, "--pod=shop/app0": true} {
			code, out := n.command("flows", "--config", d.config, "-o", "json", filter)
			list, _, partial := strings.Cut(out, "the list is partial")
			err := json.Unmarshal([]byte(list), new([]inspect.Flow))
			if code != exitOK || err != nil || partial != want {
				t.Errorf("flows %s: exit code %d, partial: %t, error %v: %.200s", filter, code, partial, err, out)
			}
		}
	})
	must(t, n.query(n.pod.Namespace, "udp", clusterIP4, cachedName))
}

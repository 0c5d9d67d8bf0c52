package node

import (
	"context"
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
	"github.com/dnsguard/dnsguard/internal/admin"
	"github.com/dnsguard/dnsguard/internal/status"
)

// TestNodeStatus plays incidents. In each the first sentence of dnsguard status names the culprit.
func TestNodeStatus(t *testing.T) {
	t.Parallel()
	fault := func(f testbed.Faults) func(*node) {
		return func(n *node) {
			if err := n.dns[0].Server.SetFaults(f); err != nil {
				n.t.Fatal(err)
			}
		}
	}
	// The client keeps its port, and with it the dead pod.
	pinned := func(n *node) {
		c := n.pinnedClients()
		n.t.Cleanup(c.end)
		if err := n.DNS.SetEndpoints(testbed.Endpoints(n.dns[1])...); err != nil {
			n.t.Fatal(err)
		}
		if err := n.dns[0].Kill(); err != nil {
			n.t.Fatal(err)
		}
		n.update(func(c *cluster) { c.removeEndpoint(n.dns[0]) })
	}
	const restart = ": restart it (kubectl -n kube-system delete pod dns-a)."
	for _, tt := range []struct {
		name     string
		settings []string
		play     func(*node)
		code     int
		want     string
	}{
		{"a DNS pod is sick", nil, fault(testbed.Faults{Rcode: dns.RcodeServerFailure}), exitFailure, "DNS pod dns-a answers SERVFAIL to all of its queries" + restart},
		{"a DNS pod is slow", nil, fault(testbed.Faults{Delay: 300 * time.Millisecond}), exitFailure, "DNS pod dns-a is slow, 30"},
		{"a DNS pod hangs", nil, fault(testbed.Faults{Unresponsive: true}), exitFailure, "DNS pod dns-a does not answer" + restart},
		{"a NetworkPolicy blocks DNS", nil, func(n *node) {
			pod := testenv.AddPod(n.t, n.Testbed, "blocked")
			n.update(func(c *cluster) { c.pods = append(c.pods, clusterPod{name: "blocked", pod: pod}) })
			nft(n.t, n.Node.Namespace, fmt.Sprintf("add table inet np; add chain inet np forward { type filter hook forward priority 0; }; add rule inet np forward ip saddr %v drop", pod.IP4))
			for range 4 {
				ctx, cancel := context.WithTimeout(n.t.Context(), 100*time.Millisecond)
				_, err := testbed.Query(ctx, pod.Namespace, "udp", clusterIP4, cachedName, dns.TypeA)
				cancel()
				if err == nil {
					n.t.Error("the policy does not hold")
				}
			}
		}, exitFailure, "default/blocked asks DNS in vain, while others get answers: allow port 53 of the DNS pods in the NetworkPolicies of its namespace."},
		{
			"a client is pinned to a dead pod", append(guardOnly(), "guard: {dryRun: true}"), pinned, exitFailure,
			"Queries of default/client go to a DNS pod that is gone (dns-a): set guard.dryRun to false, or restart them.",
		},
		{
			"a client was pinned to a dead pod", guardOnly(), pinned, exitOK,
			"DNS on this node is fine: default/client was pinned to a DNS pod that is gone (dns-a), until dnsguard deleted the flow ",
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			n := newNode(t)
			if tt.settings == nil {
				tt.settings = intercepting(n)
			}
			d := n.start("a", tt.settings...)
			defer d.stop()
			sentence := func() (code int, first string) {
				code, out := n.command("status", "--config", d.config)
				first, _, _ = strings.Cut(out, "\n")
				return code, first
			}
			await(t, "a node that is well", func() bool {
				for _, p := range d.status().DNSPods {
					if !p.Answered {
						return false
					}
				}
				_, first := sentence()
				return first == "DNS on this node is fine."
			})
			tt.play(n)
			last := ""
			defer func() { t.Log(last) }()
			await(t, tt.want, func() bool {
				var code int
				code, last = sentence()
				return code == tt.code && strings.HasPrefix(last, tt.want)
			})
		})
	}
}

// status gets the status as JSON.
func (d *daemon) status() (s status.Status) {
	d.t.Helper()
	ctx, cancel := context.WithTimeout(d.t.Context(), eventually)
	defer cancel()
	if err := admin.GetJSON(ctx, d.control, "/statusz", &s); err != nil {
		d.t.Fatal(err)
	}
	return s
}

// TestNodeLog: the log has each query of a pod, also those that the kernel answers while nobody
// looks.
func TestNodeLog(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	d := n.start("a", intercepting(n)...)
	defer d.stop()
	if !n.intercepted(n.pod, clusterIP4) {
		t.Fatal("queries are not taken")
	}
	ask := func(times int) {
		for range times {
			if err := n.query(n.pod.Namespace, "udp", clusterIP4, cachedName); err != nil {
				t.Fatal(err)
			}
		}
	}
	ask(5) // so that the kernel knows the answer
	out, failures := new(logBuffer), new(logBuffer)
	log := n.program(out, "log", "--config", d.config, "--client", "default/client", "--name", "WWW.example")
	failed := n.program(failures, "log", "--config", d.config, "--failed", "-o", "json")
	await(t, "a query in the log", func() bool {
		ask(1)
		return strings.Contains(out.String(), "default/client")
	})
	before := strings.Count(out.String(), "\n")
	ask(50)
	await(t, "all queries in the log", func() bool { return strings.Count(out.String(), "\n") >= before+50 })
	if err := n.query(n.pod.Namespace, "udp", clusterIP4, "refused.invalid."); err == nil {
		t.Error("a name that nobody has is answered")
	}
	await(t, "a failure", func() bool { return strings.Contains(failures.String(), `"name":"refused.invalid."`) })
	for _, p := range []*testbed.Process{log, failed} {
		if err := p.Signal(syscall.SIGINT); err != nil {
			t.Fatal(err)
		}
		if <-p.Done(); p.Err() != nil {
			t.Error(p.Err())
		}
	}
	t.Logf("%s%s", out.String()[:200], failures)
	if strings.Contains(failures.String(), cachedName) || strings.Contains(out.String(), "invalid") {
		t.Error("the filters do not hold")
	}
}

//go:build linux && long

package cluster

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/kubelab"
	"github.com/dnsguard/dnsguard/e2e/testbed"
)

var (
	engine = flag.String("engine", "", "policy engine for TestPolicies (default kube-router)")
	trials = flag.Int("trials", 2, "rollouts in TestPolicies/cut-off-after-rollout")
)

// policies are common NetworkPolicies, and whether each leaves the client pods their DNS.
var policies = []struct {
	namespace, name string
	spec            string
	allowed         bool
}{
	{"default", "no-ingress", `{podSelector: {matchLabels: {app: client}}, policyTypes: [Ingress]}`, true},
	{"default", "no-egress", `{podSelector: {matchLabels: {app: client}}, policyTypes: [Egress]}`, false},
	{"default", "kube-dns-only", `{podSelector: {matchLabels: {app: client}}, policyTypes: [Egress], egress: [{
  ports: [{port: 53, protocol: UDP}, {port: 53, protocol: TCP}],
  to: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: kube-system}}, podSelector: {matchLabels: {k8s-app: kube-dns}}}]}]}`, true},
	// This one denies dnsguard, which uses the host network.
	{"kube-system", "pods-only", `{podSelector: {matchLabels: {k8s-app: kube-dns}}, policyTypes: [Ingress], ingress: [{from: [{namespaceSelector: {}}]}]}`, true},
}

// policyManifest is the format of a NetworkPolicy with a name, a namespace and a spec.
const policyManifest = "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, " +
	"metadata: {name: %s, namespace: %s}, spec: %s}"

const (
	accessLease   = 30 * time.Second // the default of intercept.access.lease
	quietInterval = 12 * time.Second // long enough for some leases to expire without renewal
)

// TestPolicies checks that under a real policy engine a pod gets the same DNS service with and
// without dnsguard, and that a denial takes effect within one lease.
func TestPolicies(t *testing.T) {
	w := realTimeFixture(t)
	w.enforce()
	for _, p := range policies {
		t.Run(p.name, func(t *testing.T) {
			w := *w
			w.t = t
			w.await("DNS to work on both nodes", func(context.Context) error { return w.compareNodes(true) })
			lastAnswers := w.keepQuerying()
			w.apply(fmt.Sprintf(policyManifest, p.name, p.namespace, p.spec))
			defer w.kubectl("-n", p.namespace, "delete", "networkpolicy", p.name)
			w.awaitRules(p.name)
			begin := time.Now()
			if !p.allowed {
				time.Sleep(accessLease)
			}
			time.Sleep(quietInterval)
			for server, last := range lastAnswers() {
				after := last.Sub(begin).Round(100 * time.Millisecond)
				t.Logf("%v: the last answer %v after the policy", server, after)
				if !p.allowed && after > accessLease {
					t.Errorf("%v: answered %v after the denial, want at most %v", server, after, accessLease)
				}
			}
			for range 3 {
				if err := w.compareNodes(p.allowed); err != nil {
					t.Error(err)
				}
			}
		})
	}
	t.Run("cut-off-after-rollout", func(t *testing.T) {
		w := *w
		w.t = t
		// kube-router always admits a pod's own node, so CoreDNS has to run elsewhere.
		w.kubectl("cordon", w.with.Name)
		defer w.kubectl("uncordon", w.with.Name)
		// Deny the node IPv6 from the start, or dnsguard may just move to that family.
		nft := func(script string) {
			_, err := kubelab.Output(w.timeout(), w.without.Namespace, "nft", script)
			w.must(err)
		}
		nft("table ip6 pods { chain forward { type filter hook forward priority 0; ip6 saddr != fd00:10:244::/48 th dport 53 ct state new drop; }; }")
		defer nft("delete table ip6 pods")
		for range *trials {
			w.cutOffAfterRollout()
		}
	})
}

// TestCheckNodeUnderPolicies is here because the policy engine cannot be removed again. See
// TestCheckNode.
func TestCheckNodeUnderPolicies(t *testing.T) {
	w := sharedFixture(t)
	w.enforce()
	// The migration guide goes on to status, which must no longer report the script's denied pods.
	_, pause, _ := strings.Cut(inlineCommand(t, "scripts/check-node.sh"), "&&")
	w.checkNodeThrough("{ cat;"+pause+"\nkubectl dnsguard status --all; }", w.with.Name, 0,
		`(?s)---- report ----\n(passed +[^\n]*\n){9}\ndnsguard: `+kubelab.ReleaseVersion+`\nmode: serving\n`,
		`passed +a NetworkPolicy`, `issues/new\?template=platform.yml`, `\nDNS is fine`)

	rollOut := func(manifest string) {
		w.apply(manifest)
		w.rollGuard()
	}
	defer rollOut(manifest(t))

	const header = "config.yaml: |\n"
	rollOut(strings.Replace(manifest(t), header, header+"    kubernetes: {watchPods: false}\n", 1))
	w.checkNode(w.with.Name, 0, `passed +repeated queries`, `skipped +a Service: with watchPods: false`, `passed +a NetworkPolicy`)

	// Without its access check, dnsguard serves denied pods.
	rollOut(strings.Replace(manifest(t), "mode: cluster-ip", "mode: cluster-ip, access: {check: false}", 1))
	out := w.checkNode(w.with.Name, 1, `FAILED +a NetworkPolicy that denies DNS: the pod was still answered`, `SECURITY.md`)
	if strings.Contains(out, "issues/new") {
		t.Error("the script asks for a public issue")
	}
}

// cutOffAfterRollout denies the node access to new CoreDNS pods, while its established connection
// still answers. Pods must lose at most 2 s of queries.
func (w *fixture) cutOffAfterRollout() {
	const (
		bound = 2 * time.Second
		rate  = 10 // queries per second
	)
	p := policies[len(policies)-1]
	w.rollCoreDNS()
	coreDNS := netip.AddrPortFrom(netip.MustParseAddr(w.podOn(w.without, dnsLabel).Status.PodIP), 53)
	awaitAccess := func(want bool) {
		w.await(fmt.Sprint("the node's access to CoreDNS to be ", want), func(ctx context.Context) error {
			ctx, cancel := context.WithTimeout(ctx, time.Second)
			defer cancel()
			_, err := testbed.Query(ctx, w.with.Namespace, "udp", coreDNS, "cluster.local.", dns.TypeSOA)
			answered := err == nil
			if answered != want {
				return cmp.Or(err, errors.New("answered"))
			}
			return nil
		})
	}
	awaitAccess(true)
	ready := func() bool { return w.metric(w.metricsPath(w.with), "dnsguard_ready") == 1 }
	w.await("dnsguard to serve again", func(context.Context) error {
		if !ready() {
			return errors.New("not ready")
		}
		return nil
	})

	ctx, stop := context.WithCancel(w.t.Context())
	defer stop()
	var results [2]*testbed.LoadResult
	var clients sync.WaitGroup
	for i, n := range []*node{w.with, w.without} {
		load := testbed.Load{
			Server:  kubelab.DNS4,
			Rate:    rate,
			Queries: 120 * rate,
			Names:   []string{n.Name + "." + uncached},
			Unique:  true,
		}
		clients.Go(func() {
			var err error
			results[i], err = load.Run(ctx, n.pod)
			if ctx.Err() == nil {
				w.t.Errorf("the load ended early: %v", err)
			}
		})
	}
	w.apply(fmt.Sprintf(policyManifest, p.name, p.namespace, p.spec))
	defer w.kubectl("-n", p.namespace, "delete", "networkpolicy", p.name)
	awaitAccess(false)
	time.Sleep(2 * bound)
	stop()
	clients.Wait()

	with := results[0]
	w.t.Logf("with dnsguard %v; without %v", with, results[1])
	if ready() {
		w.t.Error("dnsguard is still ready")
	}
	if missing := with.Sent - with.Answered; missing > int(bound.Seconds()*rate) {
		w.t.Errorf("%d queries were not answered, want at most those of %v", missing, bound)
	}
}

// enforce starts a policy engine on both nodes.
func (w *fixture) enforce() {
	w.t.Helper()
	if shared.enforcing {
		return
	}
	shared.enforcing = true
	for _, n := range []*node{w.with, w.without} {
		program := "kube-router"
		args := []string{
			"--enable-ipv6", "--health-port=0", "--iptables-sync-period=10s", // retries a failed sync
			"--service-cluster-ip-range=10.96.0.0/16", "--service-cluster-ip-range=fd00:10:96::/112",
		}
		if *engine != "" {
			program = *engine
			args = nil
		}
		w.must(n.Run(program, append(args, "--kubeconfig=/run/admin.conf", "--hostname-override="+n.Name)...))
	}
}

// awaitRules waits until the policy is programmed on each node that has pods it selects.
// kube-router's rules contain its name; those of other engines contain the pods' addresses.
func (w *fixture) awaitRules(policy string) {
	w.t.Helper()
	label := "app=client"
	if policy == "pods-only" {
		label = dnsLabel
	}
	where := w.kubectl("get", "pods", "-A", "-l", label, "-o", "jsonpath={.items[*].spec.nodeName}")
	for _, n := range []*node{w.with, w.without} {
		if !strings.Contains(where, n.Name) {
			continue
		}
		marker := "nw policy " + policy
		if *engine != "" {
			marker = w.podOn(n, label).Status.PodIP
		}
		w.await("the policy on "+n.Name, func(ctx context.Context) error {
			rules, err := kubelab.Output(ctx, n.Namespace, "sh", "-c", "iptables-save -t filter; nft list ruleset")
			if err == nil && !strings.Contains(rules, marker) {
				err = errors.New("no rule")
			}
			return err
		})
	}
}

// keepQuerying queries a cached name from the pod on the dnsguard node. Leases are per address, so
// IPv4 acts as a busy client and IPv6 as a quiet one. lastAnswers stops both and returns when each
// last sent a query that was answered.
func (w *fixture) keepQuerying() (lastAnswers func() map[netip.AddrPort]time.Time) {
	ctx, cancel := context.WithCancel(w.t.Context())
	var mu sync.Mutex
	last := map[netip.AddrPort]time.Time{}
	var clients sync.WaitGroup
	intervals := map[netip.AddrPort]time.Duration{kubelab.DNS4: time.Second, kubelab.DNS6: quietInterval}
	for server, every := range intervals {
		clients.Go(func() {
			tick := time.NewTicker(every)
			defer tick.Stop()
			for ctx.Err() == nil {
				sent := time.Now()
				if w.queryFromPod(w.with, "udp", server, apiName) == nil {
					mu.Lock()
					last[server] = sent
					mu.Unlock()
				}
				select {
				case <-ctx.Done():
				case <-tick.C:
				}
			}
		})
	}
	return func() map[netip.AddrPort]time.Time {
		cancel()
		clients.Wait()
		return last
	}
}

// compareNodes checks that on both nodes all queries are answered, or none: for a cached and a new
// name, over both transports and both families.
func (w *fixture) compareNodes(answered bool) error {
	var mu sync.Mutex
	var wrong []string
	var all sync.WaitGroup
	for _, server := range []netip.AddrPort{kubelab.DNS4, kubelab.DNS6} {
		for _, network := range []string{"udp", "tcp"} {
			for _, name := range []string{apiName, fmt.Sprintf("%d.%s", time.Now().UnixNano(), uncached)} {
				all.Go(func() {
					with := w.queryFromPod(w.with, network, server, name)
					without := w.queryFromPod(w.without, network, server, name)
					if (with == nil) != answered || (without == nil) != answered {
						mu.Lock()
						defer mu.Unlock()
						wrong = append(wrong, fmt.Sprintf("%v over %s for %s: with dnsguard %v, without %v",
							server, network, name, with, without))
					}
				})
			}
		}
	}
	all.Wait()
	if len(wrong) > 0 {
		return errors.New(strings.Join(wrong, "\n"))
	}
	return nil
}

// queryFromPod returns an error unless the node's client pod gets NOERROR.
func (w *fixture) queryFromPod(n *node, network string, server netip.AddrPort, name string) error {
	ctx, cancel := context.WithTimeout(w.t.Context(), queryTimeout)
	defer cancel()
	m, err := testbed.Query(ctx, n.pod, network, server, name, dns.TypeA)
	if err == nil && m.Rcode != dns.RcodeSuccess {
		err = errors.New(dns.RcodeToString[m.Rcode])
	}
	return err
}

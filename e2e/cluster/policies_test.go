package cluster

import (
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

var engine = flag.String("engine", "", "the program that enforces NetworkPolicies in TestPolicies, in kube-router's place")

// policies are what people write who restrict their pods, and whether the pods may use DNS.
var policies = []struct {
	namespace, name string
	spec            string
	answers         bool
}{
	{"default", "no-ingress", `{podSelector: {matchLabels: {app: client}}, policyTypes: [Ingress]}`, true},
	{"default", "no-egress", `{podSelector: {matchLabels: {app: client}}, policyTypes: [Egress]}`, false},
	{"default", "kube-dns-alone", `{podSelector: {matchLabels: {app: client}}, policyTypes: [Egress], egress: [{
  ports: [{port: 53, protocol: UDP}, {port: 53, protocol: TCP}],
  to: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: kube-system}}, podSelector: {matchLabels: {k8s-app: kube-dns}}}]}]}`, true},
	// dnsguard itself, on the node's network, may not ask then.
	{"kube-system", "pods-alone", `{podSelector: {matchLabels: {k8s-app: kube-dns}}, policyTypes: [Ingress], ingress: [{from: [{namespaceSelector: {}}]}]}`, true},
}

// forbiddenAfter is how long a pod that may not use DNS any more gets what is known.
const forbiddenAfter = 15 * time.Second

// TestPolicies: beside kube-router's policy engine, as in k3s and k0s, a pod gets with
// dnsguard what it gets without, over both transports and families. What a policy forbids a
// running pod ends within 15 s, whether the pod asks often or seldom.
func TestPolicies(t *testing.T) {
	w := sharedWorld(t)
	w.enforce()
	for _, p := range policies {
		t.Run(p.name, func(t *testing.T) {
			w := *w
			w.t = t
			w.await("the same before", func(context.Context) error { return w.alike(true) })
			lastAnswers := w.askOn()
			w.apply(fmt.Sprintf("{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: %s, namespace: %s}, spec: %s}", p.name, p.namespace, p.spec))
			defer w.kubectl("-n", p.namespace, "delete", "networkpolicy", p.name)
			w.awaitRules(p.name)
			begin := time.Now()
			<-time.After(forbiddenAfter + 7*time.Second) // the seldom one asks once more
			for server, last := range lastAnswers() {
				after := last.Sub(begin).Round(100 * time.Millisecond)
				t.Logf("%v: the last answer %v after the policy", server, after)
				if !p.answers && after > forbiddenAfter {
					t.Errorf("%v: an answer %v after the policy that forbids it", server, after)
				}
			}
			for range 3 {
				if err := w.alike(p.answers); err != nil {
					t.Error(err)
				}
			}
		})
	}
}

// enforce starts a policy engine on both nodes.
func (w *world) enforce() {
	w.t.Helper()
	for _, n := range []*node{w.with, w.without} {
		program, args := "kube-router", []string{
			"--enable-ipv6", "--health-port=0", "--iptables-sync-period=10s", // a sync that failed is tried again then
			"--service-cluster-ip-range=10.96.0.0/16", "--service-cluster-ip-range=fd00:10:96::/112",
		}
		if *engine != "" {
			program, args = *engine, nil
		}
		w.must(n.Run(program, append(args, "--kubeconfig=/run/admin.conf", "--hostname-override="+n.Name)...))
	}
}

// awaitRules waits until the engine has told the kernel of a policy, on each node with pods that it
// selects: kube-router names it, others name these pods.
func (w *world) awaitRules(policy string) {
	w.t.Helper()
	label := "app=client"
	if policy == "pods-alone" {
		label = dnsLabel
	}
	where := w.kubectl("get", "pods", "-A", "-l", label, "-o", "jsonpath={.items[*].spec.nodeName}")
	for _, n := range []*node{w.with, w.without} {
		if !strings.Contains(where, n.Name) {
			continue
		}
		sign := "nw policy " + policy
		if *engine != "" {
			sign = w.podOn(n, label).Status.PodIP
		}
		w.await("the policy on "+n.Name, func(ctx context.Context) error {
			rules, err := kubelab.Output(ctx, n.Namespace, "sh", "-c", "iptables-save -t filter; nft list ruleset")
			if err == nil && !strings.Contains(rules, sign) {
				err = errors.New("no rule")
			}
			return err
		})
	}
}

// askOn has the pod beside dnsguard ask for a known name: every second over IPv4, and every six over
// IPv6, since what dnsguard knows of a client's rights is by address. lastAnswers ends that, and
// returns when the last answers came.
func (w *world) askOn() (lastAnswers func() map[netip.AddrPort]time.Time) {
	ctx, cancel := context.WithCancel(w.t.Context())
	var mu sync.Mutex
	last := map[netip.AddrPort]time.Time{}
	var asking sync.WaitGroup
	for server, every := range map[netip.AddrPort]time.Duration{kubelab.DNS4: time.Second, kubelab.DNS6: 6 * time.Second} {
		asking.Go(func() {
			tick := time.NewTicker(every)
			defer tick.Stop()
			for ctx.Err() == nil {
				if w.asked(w.with, "udp", server, apiName) == nil {
					mu.Lock()
					last[server] = time.Now()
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
		asking.Wait()
		return last
	}
}

// alike asks from the pods of both nodes in each way, for a known name and for a new one: each
// query must have the same fate on both, the one that the policy says.
func (w *world) alike(answered bool) error {
	var mu sync.Mutex
	var wrong []string
	var all sync.WaitGroup
	for _, server := range []netip.AddrPort{kubelab.DNS4, kubelab.DNS6} {
		for _, network := range []string{"udp", "tcp"} {
			for _, name := range []string{apiName, fmt.Sprintf("%d.%s", time.Now().UnixNano(), uncached)} {
				all.Go(func() {
					with, without := w.asked(w.with, network, server, name), w.asked(w.without, network, server, name)
					if (with == nil) != answered || (without == nil) != answered {
						mu.Lock()
						defer mu.Unlock()
						wrong = append(wrong, fmt.Sprintf("%v over %s for %s: with dnsguard %v, without %v", server, network, name, with, without))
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

// asked is an error if a node's pod gets no good answer.
func (w *world) asked(n *node, network string, server netip.AddrPort, name string) error {
	ctx, cancel := context.WithTimeout(w.t.Context(), patience)
	defer cancel()
	m, err := testbed.Query(ctx, n.pod, network, server, name, dns.TypeA)
	if err == nil && m.Rcode != dns.RcodeSuccess {
		err = errors.New(dns.RcodeToString[m.Rcode])
	}
	return err
}

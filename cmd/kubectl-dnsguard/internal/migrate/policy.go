package migrate

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/util/intstr"
)

// checkPolicies reports the NetworkPolicies that allow DNS to NodeLocal but not to
// kube-dns. Policies are additive, so one passes if each of its pods has another that
// allows kube-dns. DNS servers need no such policy, because they query only their upstreams.
func (p *planner) checkPolicies() {
	for _, kind := range sortedSet(p.otherPolicies) {
		p.problem("Policies of kind %s were not analyzed. "+
			"Check that they allow the kube-dns pods, not only NodeLocal's addresses.", kind)
	}

	kubeDNS := p.dnsTargets(corev1.ProtocolUDP)
	nodeLocal := target{p.daemonSet.pod(), intstr.FromInt32(dnsPort)}
	var allowKubeDNS, unchecked, allowOnlyNodeLocal, allowNeither []*networkingv1.NetworkPolicy
	for i := range p.policies {
		policy := &p.policies[i]
		if !limitsEgress(policy) || p.isDNSServer(futurePod(policy)) {
			continue
		}
		toKubeDNS := allowsAll(egressPorts(policy, p.coversKubeDNS(policy.Namespace)), kubeDNS...)
		switch {
		case toKubeDNS == allowed:
			allowKubeDNS = append(allowKubeDNS, policy)
		case toKubeDNS == undecided:
			unchecked = append(unchecked, policy)
		case allowsAll(egressPorts(policy, p.coversNodeLocal), nodeLocal) == allowed:
			allowOnlyNodeLocal = append(allowOnlyNodeLocal, policy)
		default:
			allowNeither = append(allowNeither, policy)
		}
	}

	// A policy that selects no pod now may select one later.
	for _, policy := range unchecked {
		if selected, affected := p.countPods(policy, allowKubeDNS); selected == 0 || affected > 0 {
			p.reportUndecided(policy)
		}
	}
	mayAllowKubeDNS := slices.Concat(allowKubeDNS, unchecked)
	for _, policy := range allowOnlyNodeLocal {
		if selected, affected := p.countPods(policy, mayAllowKubeDNS); selected == 0 || affected > 0 {
			p.problem("NetworkPolicy %s/%s allows DNS to NodeLocal but not to kube-dns, "+
				"so its pods (%d found) would lose DNS. Add this to spec.egress:\n\n%s",
				policy.Namespace, policy.Name, affected, p.egressRule())
		}
	}
	p.checkIsolatedPods(allowNeither, slices.Concat(mayAllowKubeDNS, allowOnlyNodeLocal))
}

func (p *planner) reportUndecided(policy *networkingv1.NetworkPolicy) {
	p.problem("NetworkPolicy %s/%s was not checked: it or the DNS Service refers to a port by name, "+
		"and no kube-dns pod with that port was found. Include CoreDNS's running pods in the input.",
		policy.Namespace, policy.Name)
}

// checkIsolatedPods reports the workloads that only policies without a rule for DNS select, such as
// a default deny. Many network plugins still let them reach their own node, and so NodeLocal.
// Finished pods count, because their job may run again.
func (p *planner) checkIsolatedPods(denying, others []*networkingv1.NetworkPolicy) {
	isolated := map[string]map[string]int{} // pods by namespace and workload
	add := func(namespace, name string) {
		if isolated[namespace] == nil {
			isolated[namespace] = map[string]int{}
		}
		isolated[namespace][name]++
	}
	for i := range p.pods {
		pod := &p.pods[i]
		otherServers := pod.Spec.DNSPolicy == corev1.DNSNone && !p.listsNodeLocal(pod)
		if !otherServers && !p.isDNSServer(pod) && anySelects(denying, pod) && !anySelects(others, pod) {
			add(pod.Namespace, workload(pod))
		}
	}
	for _, policy := range denying {
		if selected, _ := p.countPods(policy, nil); selected == 0 && !anySelects(others, futurePod(policy)) {
			add(policy.Namespace, policy.Namespace+" future pods of networkpolicy/"+policy.Name)
		}
	}
	if len(isolated) == 0 {
		return
	}

	var list strings.Builder
	for _, namespace := range slices.Sorted(maps.Keys(isolated)) {
		list.WriteString(countLines(isolated[namespace], maxIsolatedWorkloads))
	}
	p.problem("NetworkPolicies deny these workloads egress to kube-dns. They may still reach NodeLocal on their "+
		"own node, and would then lose DNS:%s\nIgnore those that need none. For the others, add this to a policy's "+
		"spec.egress:\n\n%s", &list, p.egressRule())
}

// maxIsolatedWorkloads limits the list for each namespace, where one policy usually repairs all.
const maxIsolatedWorkloads = 5

// futurePod returns a pod with the labels that a policy requires. A workload that is scaled to zero
// would have at least those.
func futurePod(policy *networkingv1.NetworkPolicy) *corev1.Pod {
	required, _ := metav1.LabelSelectorAsMap(&policy.Spec.PodSelector) // stops at an expression such as NotIn
	return &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: policy.Namespace, Labels: required}}
}

func anySelects(policies []*networkingv1.NetworkPolicy, pod *corev1.Pod) bool {
	return slices.ContainsFunc(policies, func(policy *networkingv1.NetworkPolicy) bool { return selects(policy, pod) })
}

// countPods returns how many pods a policy selects, and how many of them are DNS clients that
// none of the others selects.
func (p *planner) countPods(
	policy *networkingv1.NetworkPolicy, others []*networkingv1.NetworkPolicy,
) (selected, exclusive int) {
	for _, pod := range p.pods {
		if !selects(policy, &pod) {
			continue
		}
		selected++
		if !p.isDNSServer(&pod) && !anySelects(others, &pod) {
			exclusive++
		}
	}
	return selected, exclusive
}

// checkIngress reports if the kube-dns pods do not admit all pods. NodeLocal hides that, because it
// queries them from the node's address.
func (p *planner) checkIngress() {
	allPods := func(peer networkingv1.NetworkPolicyPeer) bool {
		return peer.NamespaceSelector != nil && peer.NamespaceSelector.Size() == 0 && peer.PodSelector.Size() == 0
	}
	kubeDNS := p.dnsTargets(corev1.ProtocolUDP)
	byVerdict := map[verdict]*networkingv1.NetworkPolicy{}
	for _, policy := range p.policies {
		if selects(&policy, &p.dnsPods[0]) && limitsIngress(&policy) {
			byVerdict[allowsAll(ingressPorts(&policy, allPods), kubeDNS...)] = &policy
		}
	}
	switch {
	case byVerdict[allowed] != nil: // policies are additive
	case byVerdict[undecided] != nil:
		p.reportUndecided(byVerdict[undecided])
	case byVerdict[denied] != nil:
		p.problem("NetworkPolicy %s/%s restricts ingress to the kube-dns pods, "+
			"and pods that are not admitted would lose DNS. "+
			"To admit all, add this to spec.ingress:\n\n- from: [namespaceSelector: {}]\n%s",
			byVerdict[denied].Namespace, byVerdict[denied].Name, p.rulePorts())
	}
}

// dnsSelector returns the labels of the kube-dns pods. Without the Service, which is reported as a
// problem, they are kubeadm's.
func (p *planner) dnsSelector() map[string]string {
	if len(p.dns.Spec.Selector) == 0 {
		return map[string]string{"k8s-app": "kube-dns"}
	}
	return p.dns.Spec.Selector
}

// findDNSPods finds the running kube-dns pods, or else derives one from the selector.
// NodeLocal's pods may have the same labels.
func (p *planner) findDNSPods() {
	selector := labels.SelectorFromSet(p.dnsSelector())
	for _, pod := range p.pods {
		if pod.Namespace != metav1.NamespaceSystem || pod.Status.PodIP == "" || finished(&pod) {
			continue
		}
		if selector.Matches(labels.Set(pod.Labels)) && !p.runsNodeLocal(&pod) {
			p.dnsPods = append(p.dnsPods, pod)
		}
	}
	if p.dnsPods == nil {
		placeholder := metav1.ObjectMeta{Namespace: metav1.NamespaceSystem, Labels: p.dnsSelector()}
		p.dnsPods = []corev1.Pod{{ObjectMeta: placeholder}}
	}
}

// A peerMatcher reports whether a peer in a policy's rule covers a certain source or destination.
type peerMatcher func(networkingv1.NetworkPolicyPeer) bool

// coversNodeLocal is the [peerMatcher] for any address of NodeLocal.
func (p *planner) coversNodeLocal(peer networkingv1.NetworkPolicyPeer) bool {
	return slices.ContainsFunc(p.nodeLocalAddrs(), func(a netip.Addr) bool { return inBlock(peer.IPBlock, a) })
}

// coversKubeDNS returns the [peerMatcher] for kube-dns in the policies of a namespace. A peer must
// cover all kube-dns pods, since any of them may receive a query.
func (p *planner) coversKubeDNS(namespace string) peerMatcher {
	systemLabels := map[string]string{corev1.LabelMetadataName: metav1.NamespaceSystem}
	for _, n := range p.namespaces {
		if n.Name == metav1.NamespaceSystem {
			maps.Copy(systemLabels, n.Labels)
		}
	}

	return func(peer networkingv1.NetworkPolicyPeer) bool {
		for _, pod := range p.dnsPods {
			var covered bool
			switch {
			case peer.IPBlock != nil:
				covered = inBlock(peer.IPBlock, address(pod.Status.PodIP))
			case peer.NamespaceSelector == nil: // the policy's own namespace
				covered = matches(peer.PodSelector, pod.Labels) && pod.Namespace == namespace
			default:
				covered = matches(peer.PodSelector, pod.Labels) && matches(peer.NamespaceSelector, systemLabels)
			}
			if !covered {
				return false
			}
		}
		return true
	}
}

// limitsIngress reports whether a policy isolates its pods for ingress, which is the default.
func limitsIngress(policy *networkingv1.NetworkPolicy) bool {
	types := policy.Spec.PolicyTypes
	return len(types) == 0 || slices.Contains(types, networkingv1.PolicyTypeIngress)
}

// limitsEgress reports whether a policy isolates its pods for egress.
func limitsEgress(policy *networkingv1.NetworkPolicy) bool {
	if len(policy.Spec.PolicyTypes) == 0 {
		return len(policy.Spec.Egress) > 0
	}
	return slices.Contains(policy.Spec.PolicyTypes, networkingv1.PolicyTypeEgress)
}

func selects(policy *networkingv1.NetworkPolicy, pod *corev1.Pod) bool {
	return policy.Namespace == pod.Namespace && !pod.Spec.HostNetwork && matches(&policy.Spec.PodSelector, pod.Labels)
}

// egressPorts returns the ports that a policy allows to a matching peer.
func egressPorts(policy *networkingv1.NetworkPolicy, to peerMatcher) (ports []networkingv1.NetworkPolicyPort) {
	for _, r := range policy.Spec.Egress {
		ports = append(ports, peerPorts(r.To, r.Ports, to)...)
	}
	return ports
}

// ingressPorts returns the ports that a policy allows from a matching peer.
func ingressPorts(policy *networkingv1.NetworkPolicy, from peerMatcher) (ports []networkingv1.NetworkPolicyPort) {
	for _, r := range policy.Spec.Ingress {
		ports = append(ports, peerPorts(r.From, r.Ports, from)...)
	}
	return ports
}

// peerPorts returns the ports of a rule if it has a matching peer. Empty lists of peers or ports
// match everything, but only UDP is checked.
func peerPorts(
	peers []networkingv1.NetworkPolicyPeer, ports []networkingv1.NetworkPolicyPort, match peerMatcher,
) []networkingv1.NetworkPolicyPort {
	switch {
	case len(peers) > 0 && !slices.ContainsFunc(peers, match):
		return nil
	case len(ports) == 0:
		return []networkingv1.NetworkPolicyPort{{Protocol: new(corev1.ProtocolUDP)}}
	}
	return ports
}

// matches reports whether a selector matches labels. A nil selector matches everything.
func matches(s *metav1.LabelSelector, l map[string]string) bool {
	if s == nil {
		return true
	}
	selector, err := metav1.LabelSelectorAsSelector(s)
	return err == nil && selector.Matches(labels.Set(l))
}

// inBlock reports whether an IP block, which may be nil, contains a.
func inBlock(b *networkingv1.IPBlock, a netip.Addr) bool {
	within := func(cidr string) bool {
		prefix, err := netip.ParsePrefix(cidr)
		return err == nil && prefix.Contains(a)
	}
	return b != nil && within(b.CIDR) && !slices.ContainsFunc(b.Except, within)
}

func address(text string) netip.Addr {
	a, _ := netip.ParseAddr(text) // the zero Addr is in no block
	return a
}

func addresses(texts []string) []netip.Addr {
	var out []netip.Addr
	for _, text := range texts {
		if a := address(text); a.IsValid() {
			out = append(out, a)
		}
	}
	return out
}

// egressRule returns an egress rule that allows kube-dns, as YAML.
func (p *planner) egressRule() string {
	selector := p.dnsSelector()
	var pairs []string
	for _, k := range slices.Sorted(maps.Keys(selector)) {
		pairs = append(pairs, k+": "+selector[k])
	}
	return fmt.Sprintf(`- to:
    - namespaceSelector: {matchLabels: {%s: %s}}
      podSelector: {matchLabels: {%s}}
%s`, corev1.LabelMetadataName, metav1.NamespaceSystem, strings.Join(pairs, ", "), p.rulePorts())
}

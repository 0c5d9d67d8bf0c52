package migrate

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
)

// keepLabel marks the nodes that keep NodeLocal. A node that joins has no labels of ours, so
// it runs dnsguard and not NodeLocal.
const keepLabel = "dnsguard.io/nodelocal"

// Commands are the shell commands of docs/guide/migrate.md that change NodeLocal's DaemonSet, with
// one line for each DaemonSet.
//
// They name the DaemonSet and leave the deletion of pods to Kubernetes, which follows owner
// references. A label selector is not safe: some manifests give NodeLocal CoreDNS's labels.
type Commands struct {
	// Restrict limits NodeLocal to the labeled nodes without restarting its pods there.
	Restrict string
	// Restore undoes Restrict.
	Restore string
	// Delete deletes the DaemonSet.
	Delete string
}

// commands uses nodeSelector because a merge patch adds to it, and it applies in addition to
// any node affinity. Affinity terms are a list, which a patch would replace.
func (d *daemonSet) commands() Commands {
	kubectl := "kubectl -n " + cmp.Or(d.Namespace, metav1.NamespaceSystem)
	patch := func(strategy, value string) string {
		body := fmt.Sprintf(`{"spec":{"updateStrategy":{"type":%q},"template":{"spec":{"nodeSelector":{%q:%s}}}}}`,
			strategy, keepLabel, value)
		return fmt.Sprintf("%s patch ds/%s --type merge -p '%s'", kubectl, d.Name, body)
	}

	original := "RollingUpdate"
	// Once Restrict has run, OnDelete says nothing about the original strategy.
	if d.Spec.UpdateStrategy.Type == "OnDelete" && d.Spec.Template.Spec.NodeSelector[keepLabel] == "" {
		original = "OnDelete"
	}
	return Commands{
		Restrict: patch("OnDelete", `"true"`),
		Restore:  patch(original, "null"),
		Delete:   kubectl + " delete ds/" + d.Name,
	}
}

// owns reports whether a pod belongs to the DaemonSet.
func (d *daemonSet) owns(pod *corev1.Pod) bool {
	owner := metav1.GetControllerOf(pod)
	return owner != nil && owner.Kind == "DaemonSet" && owner.Name == d.Name && pod.Namespace == d.Namespace
}

// checkSharedLabels reports if the DNS Service selects NodeLocal's pods. It fails if the Service
// has no others, because removing the DaemonSet might then remove the cluster's DNS.
func (p *planner) checkSharedLabels() error {
	d := &p.daemonSet
	selector := labels.SelectorFromSet(p.dnsSelector())
	if d.Namespace != metav1.NamespaceSystem || !selector.Matches(labels.Set(d.Spec.Template.Labels)) {
		return nil
	}
	if p.dnsPods[0].Status.PodIP == "" { // the placeholder: no other pod matches
		return fmt.Errorf("only the pods of the DaemonSet %s/%s match %s, so it may be the cluster's DNS server: "+
			"if it is NodeLocal DNSCache, include CoreDNS's pods in the input", d.Namespace, d.Name, selector)
	}
	p.problem("NodeLocal's pods match the DNS Service's selector %s, "+
		"so queries for kube-dns are also sent to them and may fail or loop. "+
		"Give CoreDNS's pod template a label of its own. "+
		"After the rollout, add that label to the selectors of the DNS Services "+
		"and of CoreDNS's PodDisruptionBudget. "+
		"Never delete pods by NodeLocal's labels: CoreDNS's pods would be deleted too.", selector)
	return nil
}

// checkTeardown reports what NodeLocal's exit does to the node.
func (p *planner) checkTeardown() {
	const defaultInterface = "nodelocaldns"
	name := cmp.Or(p.daemonSet.flag("interfacename"), defaultInterface)
	skips, _ := strconv.ParseBool(p.daemonSet.flag("skipteardown"))
	switch {
	case !skips:
		p.listRestarts()
	case name == defaultInterface:
		p.note("With -skipteardown, NodeLocal's interface stays until the next boot, and dnsguard takes over its " +
			"addresses. Host-network pods need no restart.")
	default:
		p.problem("With -skipteardown, NodeLocal leaves its interface %s, which would swallow DNS queries. "+
			"Remove that flag first.", name)
	}
}

// listRestarts notes the host-network workloads that may query NodeLocal. The source address of
// a socket that is connected to a local address is that same address, so the socket cannot send
// once NodeLocal has removed it. Other pods' sockets have the pod's address.
func (p *planner) listRestarts() {
	// Pods by workload: those that are configured with NodeLocal's address, and those that use the
	// node's resolv.conf.
	direct := map[string]int{}
	viaNode := map[string]int{}
	for i := range p.pods {
		pod := &p.pods[i]
		if !pod.Spec.HostNetwork || finished(pod) {
			continue
		}
		switch {
		case p.isDNSServer(pod):
			// DNS servers replace their upstream sockets, and need no restart.
		case pod.Spec.DNSPolicy == corev1.DNSClusterFirstWithHostNet, p.listsNodeLocal(pod):
			direct[workload(pod)]++
		case pod.Spec.DNSPolicy != corev1.DNSNone: // on the host network, ClusterFirst means Default
			viaNode[workload(pod)]++
		}
	}

	if len(direct) > 0 {
		p.note("Restart these host-network pods after NodeLocal has left their node. "+
			"Those that keep one socket have no DNS until then.%s", countLines(direct, len(direct)))
	}
	if len(viaNode) > 0 {
		p.note("These host-network pods use the node's resolv.conf. If it lists NodeLocal's address, as on Kubespray, "+
			"restart them after NodeLocal has left their node.%s", countLines(viaNode, len(viaNode)))
	}
}

// listsNodeLocal reports whether a pod's dnsConfig has one of NodeLocal's addresses.
func (p *planner) listsNodeLocal(pod *corev1.Pod) bool {
	isServed := func(a netip.Addr) bool { return slices.Contains(p.nodeLocalAddrs(), a) }
	return slices.ContainsFunc(addresses(nameservers(pod)), isServed)
}

func finished(pod *corev1.Pod) bool {
	return pod.Status.Phase == corev1.PodSucceeded || pod.Status.Phase == corev1.PodFailed
}

// isDNSServer reports whether a pod runs NodeLocal, dnsguard or kube-dns.
func (p *planner) isDNSServer(pod *corev1.Pod) bool {
	if p.runsNodeLocal(pod) || pod.Labels["app.kubernetes.io/name"] == "dnsguard" {
		return true
	}
	kubeDNS := labels.SelectorFromSet(p.dnsSelector())
	return pod.Namespace == metav1.NamespaceSystem && kubeDNS.Matches(labels.Set(pod.Labels))
}

// plainName matches an owner that is safe to print beside commands. The API server does not
// validate the kinds and names of owners.
var plainName = regexp.MustCompile(`^[A-Za-z0-9.-]+$`)

// workload returns "NAMESPACE KIND/NAME" of what created a pod, so that a list does not grow
// with the number of nodes.
func workload(pod *corev1.Pod) string {
	owner := metav1.GetControllerOf(pod)
	hash := pod.Labels["pod-template-hash"]
	var name string
	switch {
	case owner == nil, !plainName.MatchString(owner.Kind + owner.Name):
		name = "pod/" + pod.Name
	case owner.Kind == "Node":
		name = "static pod/" + strings.TrimSuffix(pod.Name, "-"+owner.Name)
	case owner.Kind == "ReplicaSet" && hash != "":
		name = "deployment/" + strings.TrimSuffix(owner.Name, "-"+hash)
	default:
		name = strings.ToLower(owner.Kind) + "/" + owner.Name
	}
	return pod.Namespace + " " + name
}

// countLines formats the number of pods for up to limit workloads. Each line starts with a newline.
func countLines(pods map[string]int, limit int) string {
	var b strings.Builder
	for i, name := range slices.Sorted(maps.Keys(pods)) {
		if i == limit {
			fmt.Fprintf(&b, "\n    and %d more", len(pods)-limit)
			break
		}
		b.WriteString("\n    " + name)
		if n := pods[name]; n > 1 {
			fmt.Fprintf(&b, " (%d pods)", n)
		}
	}
	return b.String()
}

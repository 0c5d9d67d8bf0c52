package migrate

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/util/intstr"
)

// A verdict says whether a policy allows a query. The values are ordered, so that max means "or"
// and min means "and".
type verdict int

const (
	denied    verdict = iota
	undecided         // it depends on a port's name that the input does not resolve
	allowed
)

// A target is a port of a DNS server's pod. The port is a name only if its number is unknown.
type target struct {
	pod  *corev1.Pod
	port intstr.IntOrString
}

// dnsTargets returns where kube-dns sends the queries of a protocol. The result is never empty.
func (p *planner) dnsTargets(protocol corev1.Protocol) (targets []target) {
	targetPort := intstr.FromInt32(dnsPort)
	i := slices.IndexFunc(p.dns.Spec.Ports, func(s corev1.ServicePort) bool {
		return s.Port == dnsPort && cmp.Or(s.Protocol, corev1.ProtocolTCP) == protocol
	})
	if i >= 0 {
		targetPort = cmp.Or(p.dns.Spec.Ports[i].TargetPort, targetPort)
	} else if protocol == corev1.ProtocolTCP {
		return p.dnsTargets(corev1.ProtocolUDP) // only for advice: CoreDNS serves both on one port
	}

	for _, pod := range p.dnsPods {
		// A pod that lacks the named port is not an endpoint.
		if port := resolvePort(&pod, targetPort, protocol); port.Type == intstr.Int {
			targets = append(targets, target{&pod, port})
		}
	}
	if targets == nil {
		return []target{{&p.dnsPods[0], targetPort}}
	}
	return targets
}

// resolvePort replaces a port's name with its number, if one of the pod's containers declares that
// name. Sidecars are listed among the init containers.
func resolvePort(pod *corev1.Pod, port intstr.IntOrString, protocol corev1.Protocol) intstr.IntOrString {
	for _, c := range slices.Concat(pod.Spec.Containers, pod.Spec.InitContainers) {
		for _, declared := range c.Ports {
			if port == intstr.FromString(declared.Name) && cmp.Or(declared.Protocol, corev1.ProtocolTCP) == protocol {
				return intstr.FromInt32(declared.ContainerPort)
			}
		}
	}
	return port
}

// allowsAll returns the verdict of a policy's ports on UDP queries that may go to any of the targets.
func allowsAll(ports []networkingv1.NetworkPolicyPort, targets ...target) verdict {
	all := allowed
	for _, t := range targets {
		best := denied
		for _, q := range ports {
			best = max(best, allowsTarget(q, t))
		}
		all = min(all, best)
	}
	return all
}

// allowsTarget is allowsAll for one port and one target.
func allowsTarget(q networkingv1.NetworkPolicyPort, t target) verdict {
	if q.Protocol == nil || *q.Protocol != corev1.ProtocolUDP { // TCP is the default
		return denied
	}
	if q.Port == nil {
		return allowed
	}
	port := resolvePort(t.pod, *q.Port, corev1.ProtocolUDP)
	switch {
	case port == t.port:
		return allowed
	case t.port.Type == intstr.String:
		return undecided
	case port.Type == intstr.String && len(t.pod.Spec.Containers) == 0: // the input lacks the pod's spec
		return undecided
	case q.EndPort != nil && port.IntVal <= t.port.IntVal && t.port.IntVal <= *q.EndPort:
		return allowed
	}
	return denied
}

// rulePorts returns the ports of a rule that allows kube-dns, as YAML.
func (p *planner) rulePorts() string {
	var all []string
	for _, protocol := range []corev1.Protocol{corev1.ProtocolUDP, corev1.ProtocolTCP} {
		var ports []string
		for _, t := range p.dnsTargets(protocol) {
			ports = append(ports, fmt.Sprintf("{port: %s, protocol: %s}", &t.port, protocol))
		}
		all = append(all, sortedSet(ports)...)
	}
	return "  ports: [" + strings.Join(all, ", ") + "]"
}

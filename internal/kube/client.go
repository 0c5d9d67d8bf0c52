package kube

import (
	"cmp"
	"net/netip"
	"slices"
	"strconv"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"
)

// Client is what matters of a pod to the queries that come from its address.
type Client struct {
	// Identity is the same for pods that NetworkPolicies cannot tell apart: those with
	// the same namespace, service account and labels. It is empty for the node's own
	// address.
	Identity string

	// Excluded says that its queries are not to be intercepted.
	Excluded bool

	// Workload names the controller that owns the pod, without generated suffixes. It is empty for
	// the node's own address.
	Workload string

	// BandwidthLimited is set if the pod has an ingress or egress bandwidth annotation.
	BandwidthLimited bool

	// Expand is the annotation dnsguard.io/expand of the pod, or else of its namespace. It is nil
	// if neither has it.
	Expand *bool

	// The rest decides on the pod's search list.

	Namespace   string
	Name        string // the pod's
	HostNetwork bool   // the address is the node's
	DNSPolicy   string
	Searches    []string // dnsConfig.searches
	NDots       *int     // dnsConfig's option ndots; negative if it is no number
}

// Pod returns namespace/name of the pod, or nothing for the node's own address.
func (c Client) Pod() string {
	if c.HostNetwork || c.Name == "" {
		return ""
	}
	return c.Namespace + "/" + c.Name
}

// clients returns the pods by address.
func clients(pods []*corev1.Pod, namespaces []*corev1.Namespace) map[netip.Addr]Client {
	annotations := make(map[string]map[string]string)
	for _, ns := range namespaces {
		annotations[ns.Name] = ns.Annotations
	}
	// An address may be another pod's while the API still shows the one before as
	// running: the pod that started last has it.
	slices.SortStableFunc(pods, func(a, b *corev1.Pod) int { return startOf(a).Compare(startOf(b)) })
	found := make(map[netip.Addr]Client)
	for _, p := range pods {
		if p.Status.Phase == corev1.PodSucceeded || p.Status.Phase == corev1.PodFailed {
			continue
		}
		for _, ip := range p.Status.PodIPs {
			if a, ok := parseAddr(ip.IP); ok && !found[a].HostNetwork {
				found[a] = newClient(p, annotations[p.Namespace])
			}
		}
	}
	return found
}

func startOf(p *corev1.Pod) time.Time {
	return cmp.Or(p.Status.StartTime, &p.CreationTimestamp).Time
}

func newClient(p *corev1.Pod, namespace map[string]string) Client {
	c := Client{
		Namespace: p.Namespace, Name: p.Name, HostNetwork: p.Spec.HostNetwork, DNSPolicy: string(p.Spec.DNSPolicy),
	}
	if !c.HostNetwork {
		c.Identity = p.Namespace + "/" + p.Spec.ServiceAccountName + "/" + labels.FormatLabels(p.Labels)
		// The pod's own annotation has the last word.
		c.Excluded = cmp.Or(p.Annotations[interceptAnnotation], namespace[interceptAnnotation]) == "false"
		if v := cmp.Or(p.Annotations[expandAnnotation], namespace[expandAnnotation]); v == "true" || v == "false" {
			c.Expand = new(v == "true")
		}
		c.Workload = workload(p)
		c.BandwidthLimited = p.Annotations[ingressBandwidthAnnotation] != "" || p.Annotations[egressBandwidthAnnotation] != ""
	}
	if config := p.Spec.DNSConfig; config != nil {
		c.Searches = config.Searches
		for _, o := range config.Options {
			if o.Name == "ndots" {
				c.NDots = new(ndots(o.Value))
			}
		}
	}
	return c
}

// ndots reads the option as libcs do: without a value it is 1. What is no number is
// negative, since each libc reads it in its own way.
func ndots(value *string) int {
	if value == nil {
		return 1
	}
	n, err := strconv.Atoi(*value)
	if err != nil {
		return -1
	}
	return n
}

package remote

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/client-go/rest"
)

// These match deploy/daemonset.yaml and the Helm chart.
const (
	daemonSelector = "app.kubernetes.io/name=dnsguard"
	container      = "dnsguard"
	releaseLabel   = "app.kubernetes.io/instance"
	offLabel       = "dnsguard.io/off"
	canaryLabel    = "dnsguard.io/canary"
)

// Daemon is the dnsguard pod of a node.
type Daemon struct {
	Node, Pod string
	// Image identifies the running image. Daemons with the same image have the same version.
	Image string
	Phase Phase
	// Releases are those that have a pod on the node that is not being deleted, sorted. More than
	// one is a misconfiguration.
	Releases []string

	reason  string // why it is not running
	deleted bool   // the pod is terminating or gone, whatever the state of its container
	created metav1.Time
}

// Phase is how likely a pod is to serve its node, from most to least.
type Phase int

// The phases.
const (
	Ready Phase = iota
	Unready
	Terminating
	NotRunning
)

// Daemons returns the daemon of a node or, if node is empty, of all nodes, sorted by node and
// whatever their release. Finding none is an error.
func (c *Client) Daemons(ctx context.Context, node string) ([]Daemon, error) {
	request := func() *rest.Request {
		r := c.pods(c.namespace).Param("labelSelector", daemonSelector)
		if node != "" {
			r.Param("fieldSelector", fields.OneTermEqualSelector("spec.nodeName", node).String())
		}
		return r
	}
	var daemons []Daemon
	err := c.pages(ctx, request, func(data []byte) error {
		var list corev1.PodList
		err := json.Unmarshal(data, &list)
		for i := range list.Items {
			if p := &list.Items[i]; isDaemon(p) {
				daemons = append(daemons, newDaemon(p))
			}
		}
		return err
	})
	switch {
	case err != nil:
		return nil, fmt.Errorf("list dnsguard's pods: %w", err)
	case len(daemons) == 0 && node != "":
		return nil, fmt.Errorf("node %s has no dnsguard pod in namespace %s: "+
			"kubectl dnsguard status --all lists the nodes; use -n if dnsguard is installed in another namespace",
			node, c.namespace)
	case len(daemons) == 0:
		return nil, fmt.Errorf("namespace %s has no dnsguard pod: %s", c.namespace, c.adviceWithoutPods(ctx))
	}

	// A node can have two pods during a rollout. The older one holds the node's lock until it
	// exits.
	slices.SortFunc(daemons, func(a, b Daemon) int {
		return cmp.Or(
			cmp.Compare(a.Node, b.Node),
			cmp.Compare(a.Phase, b.Phase),
			a.created.Compare(b.created.Time),
			cmp.Compare(a.Pod, b.Pod),
		)
	})
	return onePerNode(daemons), nil
}

// adviceWithoutPods says what to do if the namespace has no daemon.
func (c *Client) adviceWithoutPods(ctx context.Context) string {
	request := c.api.Get().AbsPath("/apis/apps/v1").Namespace(c.namespace).Resource("daemonsets")
	data, err := c.do(ctx, request.Param("labelSelector", daemonSelector).Param("limit", pageSize))
	if apierrors.IsForbidden(err) {
		return "it is not installed there, or its pods are rejected, as by Pod Security"
	}
	var list metav1.PartialObjectMetadataList
	if err != nil || json.Unmarshal(data, &list) != nil || len(list.Items) == 0 {
		return "install dnsguard, or use -n to name the namespace that it is installed in"
	}
	return fmt.Sprintf("its DaemonSet selects no node, or its pods are rejected, as by Pod Security; "+
		"see kubectl -n %s describe daemonset %s", c.namespace, list.Items[0].Name)
}

// refresh returns the current state of the daemon's pod, or d if the API server does not provide
// it. It lists the pod, because users need no permission to get it.
func (c *Client) refresh(ctx context.Context, d Daemon) Daemon {
	byName := fields.OneTermEqualSelector("metadata.name", d.Pod).String()
	var list corev1.PodList
	data, err := c.do(ctx, c.pods(c.namespace).Param("fieldSelector", byName).Param("limit", pageSize))
	if err == nil {
		err = json.Unmarshal(data, &list)
	}
	if err != nil {
		return d
	}
	if len(list.Items) == 0 {
		d.deleted = true
		return d
	}
	return newDaemon(&list.Items[0])
}

// onePerNode keeps the first of each node's consecutive daemons, with the releases of all.
func onePerNode(daemons []Daemon) (kept []Daemon) {
	for _, d := range daemons {
		if len(kept) == 0 || kept[len(kept)-1].Node != d.Node {
			kept = append(kept, d)
			continue
		}
		first := &kept[len(kept)-1]
		releases := slices.Concat(first.Releases, d.Releases)
		slices.Sort(releases)
		first.Releases = slices.Compact(releases)
	}
	return kept
}

// isDaemon rejects other pods with dnsguard's label, such as a test client.
func isDaemon(p *corev1.Pod) bool {
	return p.Spec.NodeName != "" && p.Spec.HostNetwork &&
		slices.ContainsFunc(p.Spec.Containers, func(c corev1.Container) bool { return c.Name == container })
}

func newDaemon(p *corev1.Pod) Daemon {
	d := Daemon{
		Node:    p.Spec.NodeName,
		Pod:     p.Name,
		Phase:   NotRunning,
		reason:  cmp.Or(p.Status.Reason, string(p.Status.Phase)),
		deleted: p.DeletionTimestamp != nil,
		created: p.CreationTimestamp,
	}
	if release := p.Labels[releaseLabel]; release != "" && !d.deleted {
		d.Releases = []string{release}
	}

	i := slices.IndexFunc(p.Status.ContainerStatuses, func(s corev1.ContainerStatus) bool {
		return s.Name == container
	})
	if i < 0 {
		return d
	}
	s := &p.Status.ContainerStatuses[i]
	d.Image = cmp.Or(s.ImageID, s.Image)
	// Unlike the container's status, the pod's condition changes when its node becomes unreachable.
	ready := slices.ContainsFunc(p.Status.Conditions, func(c corev1.PodCondition) bool {
		return c.Type == corev1.PodReady && c.Status == corev1.ConditionTrue
	})
	switch {
	case s.State.Waiting != nil:
		d.reason = s.State.Waiting.Reason
	case s.State.Terminated != nil:
		d.reason = s.State.Terminated.Reason
	case d.deleted:
		d.Phase = Terminating
	case ready:
		d.Phase = Ready
	default:
		d.Phase = Unready
	}
	return d
}

// Locate returns the node of a pod, and the name under which that node knows the pod as a DNS
// client: namespace/name, or its address if it uses the host network.
func (c *Client) Locate(ctx context.Context, namespace, name string) (node, client string, err error) {
	client = namespace + "/" + name
	var p corev1.Pod
	data, err := c.do(ctx, c.pods(namespace).Name(name))
	if err == nil {
		err = json.Unmarshal(data, &p)
	}
	switch {
	case apierrors.IsNotFound(err):
		return "", "", fmt.Errorf("pod %s does not exist: see kubectl -n %s get pods", client, namespace)
	case err != nil:
		return "", "", fmt.Errorf("get pod %s: %w", client, err)
	case p.Spec.NodeName == "":
		return "", "", fmt.Errorf("pod %s is not scheduled: see kubectl -n %s describe pod %s", client, namespace, name)
	case p.Spec.HostNetwork:
		client = cmp.Or(p.Status.PodIP, client)
	}
	return p.Spec.NodeName, client, nil
}

// Node is a node of the cluster.
type Node struct {
	Name string
	// Excluded says why the DaemonSet skips the node. It is empty if no reason is known.
	Excluded string
}

// Nodes returns all nodes.
func (c *Client) Nodes(ctx context.Context) ([]Node, error) {
	// A Node's status is many times larger than its metadata.
	const accept = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json"
	request := func() *rest.Request { return c.api.Get().AbsPath("/api/v1/nodes").SetHeader("Accept", accept) }
	var nodes []Node
	err := c.pages(ctx, request, func(data []byte) error {
		var list metav1.PartialObjectMetadataList
		err := json.Unmarshal(data, &list)
		for i := range list.Items {
			item := &list.Items[i]
			nodes = append(nodes, Node{Name: item.Name, Excluded: excluded(item.Labels)})
		}
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("list nodes: %w", err)
	}
	return nodes, nil
}

// excluded returns [Node.Excluded] for a node with the given labels.
func excluded(labels map[string]string) string {
	if _, off := labels[offLabel]; off {
		return "the node has the label " + offLabel
	}
	if os := labels[corev1.LabelOSStable]; os != "" && os != "linux" {
		return "the node runs " + os
	}
	if _, canary := labels[canaryLabel]; canary {
		return "the node has the label " + canaryLabel + ", but no canary release has a pod there: " +
			"if this lasts, check that release or remove the label"
	}
	return ""
}

func (c *Client) pods(namespace string) *rest.Request {
	return c.api.Get().AbsPath("/api/v1").Namespace(namespace).Resource("pods")
}

package migrate

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	utilyaml "k8s.io/apimachinery/pkg/util/yaml"
)

// Objects is the input of a plan. The zero value is empty and ready to use.
type Objects struct {
	configMaps []corev1.ConfigMap
	daemonSets []daemonSet
	services   []corev1.Service
	namespaces []corev1.Namespace
	pods       []corev1.Pod
	policies   []networkingv1.NetworkPolicy
	crds       []crd
	felix      []felixConfiguration

	otherPolicies []string // "Kind.group" of each policy that is not a NetworkPolicy
}

// These types declare only the fields that are read, which keeps their API groups out
// of the binary.
type daemonSet struct {
	metav1.ObjectMeta `json:"metadata"`
	Spec              struct {
		UpdateStrategy struct{ Type string }
		Template       corev1.PodTemplateSpec
	}
}

type crd struct {
	Spec struct {
		Group    string
		Names    struct{ Kind, Plural string }
		Versions []struct {
			Name   string
			Served bool
		}
	}
}

// felixConfiguration configures Calico's node agent, on all nodes or on one.
type felixConfiguration struct {
	Spec struct{ BPFEnabled bool }
}

// Paths returns the API paths of the lists that a plan needs.
func Paths() []string {
	return []string{
		"/api/v1/namespaces/kube-system/configmaps",
		"/api/v1/namespaces/kube-system/services",
		"/api/v1/namespaces",
		"/api/v1/pods",
		"/apis/apps/v1/daemonsets",
		"/apis/networking.k8s.io/v1/networkpolicies",
		"/apis/apiextensions.k8s.io/v1/customresourcedefinitions",
	}
}

// PluginPaths returns the API paths of network plugins' policies and settings among the
// CustomResourceDefinitions added so far. Their lists should be added too.
func (o *Objects) PluginPaths() (paths []string) {
	for _, c := range o.crds {
		if kind := c.Spec.Names.Kind; !policyKind.MatchString(kind) && kind != "FelixConfiguration" {
			continue
		}
		for _, v := range c.Spec.Versions {
			if v.Served {
				paths = append(paths, "/apis/"+c.Spec.Group+"/"+v.Name+"/"+c.Spec.Names.Plural)
				break
			}
		}
	}
	return paths
}

var (
	// policyKind matches the kinds of Calico, Cilium, Antrea, OVN-Kubernetes and
	// policy.networking.k8s.io.
	policyKind = regexp.MustCompile(`(NetworkPolicy|EgressFirewall)$`)
	// kindField distinguishes Kubernetes objects from a Corefile.
	kindField = regexp.MustCompile(`(?m)(^|[{,])\s*"?kind"?\s*:`)
)

// Add reads Kubernetes objects or lists in YAML or JSON, or NodeLocal's Corefile. It
// ignores unrelated kinds. An error names the document that could not be decoded.
func (o *Objects) Add(data []byte) error {
	if !kindField.Match(data) {
		o.configMaps = append(o.configMaps, corev1.ConfigMap{Data: map[string]string{"Corefile": string(data)}})
		return nil
	}

	const lookahead = 4096 // bytes that the decoder reads to tell JSON from YAML
	docs := utilyaml.NewYAMLOrJSONDecoder(bytes.NewReader(data), lookahead)
	for n := 1; ; n++ {
		var raw json.RawMessage
		err := docs.Decode(&raw)
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err == nil && len(raw) > 0 { // a document may be only a comment
			err = o.add(metav1.TypeMeta{}, raw)
		}
		if err != nil {
			return fmt.Errorf("document %d: %w", n, err)
		}
	}
}

// add decodes one object. The items of a typed list inherit their type from it.
func (o *Objects) add(inherited metav1.TypeMeta, raw []byte) error {
	head := struct {
		metav1.TypeMeta
		Items []json.RawMessage
	}{TypeMeta: inherited}
	if err := json.Unmarshal(raw, &head); err != nil {
		return err
	}

	switch kind := head.GroupVersionKind().GroupKind().String(); kind {
	case "ConfigMap":
		return appendJSON(&o.configMaps, raw)
	case "DaemonSet.apps":
		return appendJSON(&o.daemonSets, raw)
	case "Service":
		return appendJSON(&o.services, raw)
	case "Namespace":
		return appendJSON(&o.namespaces, raw)
	case "Pod":
		return appendJSON(&o.pods, raw)
	case "NetworkPolicy.networking.k8s.io":
		return appendJSON(&o.policies, raw)
	case "CustomResourceDefinition.apiextensions.k8s.io":
		return appendJSON(&o.crds, raw)
	case "FelixConfiguration.crd.projectcalico.org", "FelixConfiguration.projectcalico.org":
		return appendJSON(&o.felix, raw)
	default:
		if policyKind.MatchString(head.Kind) {
			o.otherPolicies = append(o.otherPolicies, kind)
		}
	}

	head.Kind = strings.TrimSuffix(head.Kind, "List")
	for _, item := range head.Items {
		if err := o.add(head.TypeMeta, item); err != nil {
			return err
		}
	}
	return nil
}

func appendJSON[T any](to *[]T, raw []byte) error {
	var v T
	if err := json.Unmarshal(raw, &v); err != nil {
		return err
	}
	*to = append(*to, v)
	return nil
}

// files merges the data of the matching ConfigMaps.
func (o *Objects) files(match func(corev1.ConfigMap) bool) map[string]string {
	files := map[string]string{}
	for _, m := range o.configMaps {
		if match(m) {
			maps.Copy(files, m.Data)
		}
	}
	return files
}

// dnsService returns the cluster's DNS Service, or the zero value.
func (o *Objects) dnsService() corev1.Service {
	for _, match := range []func(corev1.Service) bool{ // in order of preference
		func(s corev1.Service) bool { return s.Name == "kube-dns" },
		func(s corev1.Service) bool { return s.Labels["k8s-app"] == "kube-dns" && isNameserver(s) },
		func(s corev1.Service) bool { return s.Labels["k8s-app"] == "coredns" && isNameserver(s) }, // CoreDNS's chart
	} {
		for _, s := range o.services {
			if s.Namespace == metav1.NamespaceSystem && match(s) {
				return s
			}
		}
	}
	return corev1.Service{}
}

// isNameserver reports whether a Service can be the pods' nameserver. NodeLocal's upstream Service
// and Services for metrics have the same label as the DNS Service.
func isNameserver(s corev1.Service) bool {
	isDNS := func(p corev1.ServicePort) bool { return p.Port == dnsPort && p.Protocol == corev1.ProtocolUDP }
	return slices.ContainsFunc(s.Spec.Ports, isDNS) && len(clusterIPs(s)) > 0 && !strings.HasSuffix(s.Name, "-upstream")
}

// flag returns the value of a command-line flag of the DaemonSet's containers, or "true" if it has
// none.
func (d *daemonSet) flag(name string) string {
	for _, c := range d.Spec.Template.Spec.Containers {
		// The command may be a shell script, with several words in one argument.
		words := strings.Fields(strings.Join(slices.Concat(c.Command, c.Args), " "))
		for i, word := range words {
			key, value, _ := strings.Cut(word, "=")
			if key != "-"+name && key != "--"+name {
				continue
			}
			if value != "" {
				return value
			}
			if i+1 == len(words) || strings.HasPrefix(words[i+1], "-") {
				return "true"
			}
			return words[i+1]
		}
	}
	return ""
}

// env returns the literal value of an environment variable of the DaemonSet's containers.
func (d *daemonSet) env(name string) string {
	for _, c := range d.Spec.Template.Spec.Containers {
		for _, e := range c.Env {
			if e.Name == name {
				return e.Value
			}
		}
	}
	return ""
}

// pod returns the pod that the DaemonSet runs.
func (d *daemonSet) pod() *corev1.Pod {
	return &corev1.Pod{ObjectMeta: d.ObjectMeta, Spec: d.Spec.Template.Spec}
}

// mountedBy returns a predicate for the ConfigMaps among a pod's volumes.
func mountedBy(pod *corev1.Pod) func(corev1.ConfigMap) bool {
	return func(m corev1.ConfigMap) bool { return len(mountedFiles(pod, m)) > 0 }
}

// mountedFiles returns the data of m by the base names under which a pod sees it. A volume's items
// and a mount's subPath can both rename a key.
func mountedFiles(pod *corev1.Pod, m corev1.ConfigMap) map[string]string {
	files := map[string]string{}
	if m.Namespace != pod.Namespace {
		return files
	}
	for _, v := range pod.Spec.Volumes {
		for _, item := range volumeItems(v, m) {
			data, exists := m.Data[item.Key]
			if at := mountPath(pod, v.Name, item.Path); exists && at != "" {
				files[path.Base(at)] = data
			}
		}
	}
	return files
}

// volumeItems returns the keys of m that a volume holds.
func volumeItems(v corev1.Volume, m corev1.ConfigMap) (all []corev1.KeyToPath) {
	add := func(name string, items []corev1.KeyToPath) {
		if name != m.Name {
			return
		}
		all = append(all, items...)
		if len(items) == 0 {
			for key := range m.Data {
				all = append(all, corev1.KeyToPath{Key: key, Path: key})
			}
		}
	}
	if v.ConfigMap != nil {
		add(v.ConfigMap.Name, v.ConfigMap.Items)
	}
	if v.Projected != nil {
		for _, s := range v.Projected.Sources {
			if s.ConfigMap != nil {
				add(s.ConfigMap.Name, s.ConfigMap.Items)
			}
		}
	}
	return all
}

// mountPath returns where a pod mounts a volume's file by subPath, or else the path within the
// volume. It returns "" if the pod mounts only other files of the volume.
func mountPath(pod *corev1.Pod, volume, file string) string {
	var subPaths []string
	for _, c := range pod.Spec.Containers {
		for _, mount := range c.VolumeMounts {
			if mount.Name != volume {
				continue
			}
			if mount.SubPath == file {
				return mount.MountPath
			}
			subPaths = append(subPaths, mount.SubPath)
		}
	}
	if len(subPaths) > 0 && !slices.Contains(subPaths, "") {
		return ""
	}
	return file
}

// nameservers returns the servers that a pod's spec adds to its resolv.conf.
func nameservers(pod *corev1.Pod) []string {
	if pod.Spec.DNSConfig == nil {
		return nil
	}
	return pod.Spec.DNSConfig.Nameservers
}

// effectiveNameservers returns the servers in a pod's resolv.conf, with /etc/resolv.conf for the
// node's. NodeLocal and CoreDNS cannot use the cluster's DNS, so any policy but None counts as
// Default.
func effectiveNameservers(pod *corev1.Pod) []string {
	if pod.Spec.DNSPolicy == corev1.DNSNone {
		return nameservers(pod)
	}
	return append([]string{resolvConf}, nameservers(pod)...)
}

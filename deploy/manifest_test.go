//go:build linux

package deploy

import (
	"bytes"
	"net"
	"net/netip"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/selection"

	"github.com/dnsguard/dnsguard/internal/config"
)

func TestDaemonSet(t *testing.T) {
	all := decodeFile(t, "daemonset.yaml")
	check(t, all)

	// kubectl apply creates objects in file order.
	data, err := os.ReadFile("daemonset.yaml")
	if err != nil {
		t.Fatal(err)
	}
	if i, j := bytes.Index(data, []byte("kind: ServiceAccount")), bytes.Index(data, []byte("kind: DaemonSet")); i > j {
		t.Error("the DaemonSet precedes its dependencies")
	}
}

// TestRemove checks that the cleanup DaemonSet runs on every node that dnsguard could
// have run on, with only NET_ADMIN.
func TestRemove(t *testing.T) {
	spec := only[*appsv1.DaemonSet](t, decodeFile(t, "remove.yaml")).Spec.Template.Spec
	if len(spec.InitContainers) != 1 || len(spec.Containers) != 1 || !spec.HostNetwork {
		t.Fatalf("%+v", spec)
	}
	for c, capabilities := range map[*corev1.Container][]corev1.Capability{&spec.InitContainers[0]: {"NET_ADMIN"}, &spec.Containers[0]: nil} {
		confined(t, *c, capabilities)
		if out, err := dnsguard(t, append(c.Command[1:], "--help")...); err != nil || c.Image != spec.Containers[0].Image {
			t.Errorf("%s %q: %v\n%s", c.Image, c.Command, err, out)
		}
	}
	for label, want := range map[string]bool{"": true, "dnsguard.io/off=true": true, canaryNode: true, "type=virtual-kubelet": false} {
		if got := runsOn(t, spec.Affinity, label); got != want {
			t.Errorf("on a node with the label %q: %v", label, got)
		}
	}
}

// configOf returns a rendering's configuration.
func configOf(t *testing.T, all objects) *config.Config {
	t.Helper()
	cfg, err := config.Parse("config.yaml", []byte(only[*corev1.ConfigMap](t, all).Data["config.yaml"]), nil)
	if err != nil {
		t.Fatal(err)
	}
	return cfg
}

// checkGenerated checks that a generated file is up to date, or rewrites it with -update.
func checkGenerated(t *testing.T, file, text string) {
	t.Helper()
	if *update {
		if err := os.WriteFile(file, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if data, err := os.ReadFile(file); err != nil || string(data) != text {
		t.Errorf("%s is out of date (%v): run go test . -update", file, err)
	}
}

// check runs the checks common to every rendering.
func check(t *testing.T, all objects) {
	t.Helper()
	ds := only[*appsv1.DaemonSet](t, all)
	spec := ds.Spec.Template.Spec
	if len(spec.Containers) != 1 {
		t.Fatalf("%d containers", len(spec.Containers))
	}
	c := spec.Containers[0]
	cfg := checkConfig(t, all, ds, c)
	checkIdentity(t, all, ds)
	checkDNS(t, cfg, ds)
	checkScheduling(t, spec)
	checkNode(t, cfg, spec, c)
	checkPrivileges(t, cfg, spec, c)
	checkProbes(t, cfg, spec, c, ds.Labels[instanceLabel])
	checkUpdate(t, ds)
	checkMetrics(t, cfg, all, ds)
	checkMemory(t, c)
	checkRuntime(t, c)
	checkRequests(t, cfg, all)
}

// checkConfig runs dnsguard check on the mounted configuration and returns it parsed.
func checkConfig(t *testing.T, all objects, ds *appsv1.DaemonSet, c corev1.Container) *config.Config {
	t.Helper()
	if !slices.Equal(c.Command, []string{"dnsguard"}) || len(c.Args) < 2 || c.Args[0] != "run" {
		t.Fatalf("runs %q %q", c.Command, c.Args)
	}
	file, ok := strings.CutPrefix(c.Args[1], "--config=")
	if !ok {
		t.Fatalf("the second argument is not --config: %q", c.Args)
	}
	source := volumeAt(t, ds.Spec.Template.Spec, c, path.Dir(file)).ConfigMap
	if source == nil {
		t.Fatalf("%s is not mounted from a ConfigMap", file)
	}
	cm, _ := all["ConfigMap "+ds.Namespace+"/"+source.Name].(*corev1.ConfigMap)
	if cm == nil {
		t.Fatalf("there is no ConfigMap %s", source.Name)
	}
	if len(cm.Data) != 1 || cm.Data[path.Base(file)] == "" {
		t.Fatalf("want only the key %s in the ConfigMap, got %v", path.Base(file), cm.Data)
	}
	text := cm.Data[path.Base(file)]
	local := filepath.Join(t.TempDir(), "config.yaml")
	if err := os.WriteFile(local, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, flags := range [][]string{nil, c.Args[2:]} {
		if out, err := dnsguard(t, append([]string{"check", "--config=" + local}, flags...)...); err != nil {
			t.Errorf("dnsguard check %q: %v\n%s\n%s", flags, err, out, text)
		}
	}
	cfg, err := config.Parse(file, []byte(text), nil)
	if err != nil {
		t.Fatal(err)
	}
	// The command must accept every argument.
	if out, err := dnsguard(t, append(slices.Clone(c.Args), "--help")...); err != nil {
		t.Errorf("dnsguard %q: %v\n%s", c.Args, err, out)
	}
	return cfg
}

// volumeAt returns the volume that is mounted at a directory.
func volumeAt(t *testing.T, spec corev1.PodSpec, c corev1.Container, dir string) corev1.VolumeSource {
	t.Helper()
	for _, m := range c.VolumeMounts {
		if m.MountPath != dir {
			continue
		}
		if m.SubPath != "" {
			t.Errorf("%s is mounted by subPath: kubelet would not update it", dir)
		}
		for _, v := range spec.Volumes {
			if v.Name == m.Name {
				return v.VolumeSource
			}
		}
	}
	t.Fatalf("nothing is mounted at %s", dir)
	return corev1.VolumeSource{}
}

// checkIdentity follows the references between the objects.
func checkIdentity(t *testing.T, all objects, ds *appsv1.DaemonSet) {
	t.Helper()
	sa := only[*corev1.ServiceAccount](t, all)
	if ds.Spec.Template.Spec.ServiceAccountName != sa.Name || sa.Namespace != ds.Namespace {
		t.Errorf("the pods' ServiceAccount is %s, but the manifest defines %s/%s",
			ds.Spec.Template.Spec.ServiceAccountName, sa.Namespace, sa.Name)
	}

	want := []rbacv1.Subject{{Kind: "ServiceAccount", Name: sa.Name, Namespace: sa.Namespace}}
	defined := func(role rbacv1.RoleRef, namespace string) bool {
		return role.APIGroup == rbacv1.GroupName && all[role.Kind+" "+namespace+"/"+role.Name] != nil
	}
	for _, b := range ofType[*rbacv1.RoleBinding](all) {
		if !slices.Equal(b.Subjects, want) || !defined(b.RoleRef, b.Namespace) {
			t.Errorf("RoleBinding %s/%s: %+v, %+v", b.Namespace, b.Name, b.RoleRef, b.Subjects)
		}
	}
	for _, b := range ofType[*rbacv1.ClusterRoleBinding](all) {
		if !slices.Equal(b.Subjects, want) || !defined(b.RoleRef, "") {
			t.Errorf("ClusterRoleBinding %s: %+v, %+v", b.Name, b.RoleRef, b.Subjects)
		}
	}

	selector := ds.Spec.Selector.MatchLabels
	for key, value := range selector {
		if ds.Spec.Template.Labels[key] != value {
			t.Errorf("the selector wants %s=%s, the pods have %q", key, value, ds.Spec.Template.Labels[key])
		}
	}
	if len(selector) != 2 || selector[nameLabel] != "dnsguard" || selector[instanceLabel] == "" {
		t.Errorf("the selector cannot be changed later: %v", selector)
	}
}

// isTrue reports whether an optional field is set to true.
func isTrue(b *bool) bool { return b != nil && *b }

// checkDNS checks that the pod can find the DNS Service, but does not use it for its own lookups.
func checkDNS(t *testing.T, cfg *config.Config, ds *appsv1.DaemonSet) {
	t.Helper()
	spec := ds.Spec.Template.Spec
	if cfg.Kubernetes.Source == config.SourceAPI {
		if dns := cfg.Kubernetes.DNSService; dns.Namespace != ds.Namespace || !isTrue(spec.EnableServiceLinks) {
			t.Errorf("pods in %s get no environment variable for the Service %v", ds.Namespace, dns)
		}
	}
	if spec.DNSPolicy != corev1.DNSDefault {
		t.Errorf("dnsPolicy %s would cause a forwarding loop", spec.DNSPolicy)
	}
}

// checkScheduling checks on which nodes the pod runs.
func checkScheduling(t *testing.T, spec corev1.PodSpec) {
	t.Helper()
	if spec.PriorityClassName != "system-node-critical" {
		t.Errorf("priorityClassName %q", spec.PriorityClassName)
	}
	if !slices.ContainsFunc(spec.Tolerations, func(t corev1.Toleration) bool {
		return t.Operator == corev1.TolerationOpExists && t.Key == "" && t.Effect == ""
	}) {
		t.Errorf("not on every node: %+v", spec.Tolerations)
	}
	if spec.NodeSelector["kubernetes.io/os"] != "linux" {
		t.Errorf("nodeSelector %v", spec.NodeSelector)
	}
	var stage string
	if runsOn(t, spec.Affinity, canaryNode) { // TestStagedRollout checks which releases do
		stage = canaryNode
	}
	for label, want := range map[string]bool{
		"":                                       true,
		"dnsguard.io/off=":                       false,
		"dnsguard.io/off=true":                   false,
		"type=virtual-kubelet":                   false,
		"eks.amazonaws.com/compute-type=fargate": false,
		"eks.amazonaws.com/compute-type=auto":    false,
		"eks.amazonaws.com/compute-type=ec2":     true,
	} {
		if got := runsOn(t, spec.Affinity, stage, label); got != want {
			t.Errorf("on a node with the label %q: %v", label, got)
		}
	}
}

// checkNode checks what the pod needs from its node: time to drain, the network and the name.
func checkNode(t *testing.T, cfg *config.Config, spec corev1.PodSpec, c corev1.Container) {
	t.Helper()
	if g := spec.TerminationGracePeriodSeconds; g == nil || *g < 10 {
		t.Errorf("terminationGracePeriodSeconds %v: a drain takes up to 8 s", g)
	}
	if (cfg.Intercept.Mode != config.InterceptNone || cfg.Guard.Enabled) && !spec.HostNetwork {
		t.Error("hostNetwork is required for the node's rules and conntrack table")
	}
	if spec.HostNetwork && len(c.Ports) > 0 {
		t.Errorf("declared ports become host ports and block a replacement pod: %+v", c.Ports)
	}
	name := ""
	for _, e := range c.Env {
		if e.Name == "NODE_NAME" && e.ValueFrom != nil && e.ValueFrom.FieldRef != nil {
			name = e.ValueFrom.FieldRef.FieldPath
		}
	}
	if name != "spec.nodeName" {
		t.Errorf("NODE_NAME comes from %q", name)
	}
}

// runsOn reports whether a pod may run on a node with labels (key=value).
func runsOn(t *testing.T, affinity *corev1.Affinity, nodeLabels ...string) bool {
	t.Helper()
	if affinity == nil || affinity.NodeAffinity == nil {
		return true
	}
	required := affinity.NodeAffinity.RequiredDuringSchedulingIgnoredDuringExecution
	if required == nil {
		return true
	}

	node := labels.Set{}
	for _, label := range nodeLabels {
		if key, value, ok := strings.Cut(label, "="); ok {
			node[key] = value
		}
	}
	operators := map[corev1.NodeSelectorOperator]selection.Operator{
		corev1.NodeSelectorOpIn:           selection.In,
		corev1.NodeSelectorOpNotIn:        selection.NotIn,
		corev1.NodeSelectorOpExists:       selection.Exists,
		corev1.NodeSelectorOpDoesNotExist: selection.DoesNotExist,
	}
	for _, term := range required.NodeSelectorTerms {
		all := labels.NewSelector()
		for _, e := range term.MatchExpressions {
			r, err := labels.NewRequirement(e.Key, operators[e.Operator], e.Values)
			if err != nil {
				t.Fatal(err)
			}
			all = all.Add(*r)
		}
		if all.Matches(node) {
			return true
		}
	}
	return false
}

// checkPrivileges checks that the pod has only the privileges it needs.
func checkPrivileges(t *testing.T, cfg *config.Config, spec corev1.PodSpec, c corev1.Container) {
	t.Helper()
	if spec.HostPID || spec.HostIPC || spec.SecurityContext != nil {
		t.Errorf("hostPID %v, hostIPC %v, %+v", spec.HostPID, spec.HostIPC, spec.SecurityContext)
	}
	want := []corev1.Capability{"BPF", "NET_ADMIN", "NET_RAW", "PERFMON"}
	switch {
	case cfg.Intercept.Mode == config.InterceptNone: // loads no eBPF program
		want = []corev1.Capability{"NET_ADMIN"}
	case cfg.Kubernetes.DNSService.Namespace == "openshift-dns": // CRI-O
		want = append(want, "SYS_ADMIN")
	}
	confined(t, c, want)
	for _, v := range spec.Volumes {
		if v.HostPath != nil {
			t.Errorf("mounts the node's %s", v.HostPath.Path)
		}
	}
}

func confined(t *testing.T, c corev1.Container, capabilities []corev1.Capability) {
	t.Helper()
	s := c.SecurityContext
	if s == nil || s.Capabilities == nil {
		t.Fatalf("container %s: %+v", c.Name, s)
	}
	mayEscalate := s.AllowPrivilegeEscalation == nil || *s.AllowPrivilegeEscalation
	seccomp := s.SeccompProfile != nil && s.SeccompProfile.Type == corev1.SeccompProfileTypeRuntimeDefault
	nonRoot := s.RunAsUser != nil && *s.RunAsUser != 0 && isTrue(s.RunAsNonRoot)
	if isTrue(s.Privileged) || mayEscalate || !isTrue(s.ReadOnlyRootFilesystem) || !seccomp || !nonRoot {
		t.Errorf("container %s: %+v", c.Name, s)
	}
	dropsAll := slices.Equal(s.Capabilities.Drop, []corev1.Capability{"ALL"})
	if !dropsAll || !slices.Equal(s.Capabilities.Add, capabilities) {
		t.Errorf("container %s: capabilities %+v, want %v", c.Name, s.Capabilities, capabilities)
	}
}

// checkProbes checks that the probes match the configured HTTP address and the daemon's release.
func checkProbes(t *testing.T, cfg *config.Config, spec corev1.PodSpec, c corev1.Container, release string) {
	t.Helper()
	if !slices.Contains(c.Env, corev1.EnvVar{Name: "RELEASE_NAME", Value: release}) {
		t.Errorf("the environment %v lacks RELEASE_NAME=%s", c.Env, release)
	}
	if source := volumeAt(t, spec, c, path.Dir(cfg.Control)); source.EmptyDir == nil {
		t.Errorf("%s is not on an emptyDir: %+v", cfg.Control, source)
	}
	if cfg.HTTP == "" {
		if c.LivenessProbe != nil || c.ReadinessProbe != nil {
			t.Errorf("probes without http: %+v, %+v", c.LivenessProbe, c.ReadinessProbe)
		}
		return
	}
	host, port, err := net.SplitHostPort(cfg.HTTP)
	if err != nil {
		t.Fatal(err)
	}
	if addr, _ := netip.ParseAddr(host); host == "" || addr.IsUnspecified() {
		host = "127.0.0.1"
	}
	for path, p := range map[string]*corev1.Probe{"/healthz": c.LivenessProbe, "/readyz": c.ReadinessProbe} {
		failures := int32(30) // a full conntrack table fails probes
		if p == c.ReadinessProbe {
			failures = 3
		}
		if p == nil || p.HTTPGet == nil {
			t.Errorf("http %q: no HTTP probe of %s: %+v", cfg.HTTP, path, p)
			continue
		}
		get := p.HTTPGet
		rightURL := get.Host == host && get.Port.String() == port && get.Path == path
		rightRelease := slices.Equal(get.HTTPHeaders, []corev1.HTTPHeader{{Name: "Dnsguard-Release", Value: release}})
		rightTiming := p.FailureThreshold == failures && p.InitialDelaySeconds >= 3
		if !rightURL || !rightRelease || !rightTiming {
			t.Errorf("http %q: probe of %s: %+v", cfg.HTTP, path, p)
		}
	}
}

// checkUpdate checks that an update never runs two pods on a node.
func checkUpdate(t *testing.T, ds *appsv1.DaemonSet) {
	t.Helper()
	// The default is a rolling update without surge.
	u := ds.Spec.UpdateStrategy
	surges := u.RollingUpdate != nil && u.RollingUpdate.MaxSurge != nil && u.RollingUpdate.MaxSurge.String() != "0"
	if u.Type == appsv1.OnDeleteDaemonSetStrategyType || surges {
		t.Errorf("%+v", u)
	}
}

// checkRuntime checks the settings of the Go runtime that docs/design/deployment.md explains.
func checkRuntime(t *testing.T, c corev1.Container) {
	t.Helper()
	for _, want := range []corev1.EnvVar{{Name: "GOMAXPROCS", Value: "2"}, {Name: "GOGC", Value: "50"}} {
		if !slices.Contains(c.Env, want) {
			t.Errorf("the environment %v lacks %s=%s", c.Env, want.Name, want.Value)
		}
	}
}

// The default limits must fit GOMEMLIMIT when all are reached at once. TestFitsMemoryLimit in
// e2e/node measures the total.
func TestDefaultLimitsFitMemory(t *testing.T) {
	// Go's memory, in bytes.
	const (
		base          = 16 << 20 // the runtime, the watches and the index of the kernel's cache
		perQuery      = 40 << 10 // an unanswered one, with its retransmissions
		perConnection = 32 << 10 // its share of the unwritten responses
	)
	cfg := config.Default()
	needed := base + int64(cfg.Cache.Size)
	needed += int64(cfg.Limits.InFlight) * perQuery
	needed += int64(cfg.Limits.TCPConnections) * perConnection

	c := only[*appsv1.DaemonSet](t, decodeFile(t, "daemonset.yaml")).Spec.Template.Spec.Containers[0]
	if limit := goMemoryLimit(t, c); needed > limit {
		t.Errorf("the default limits need %d MiB, but GOMEMLIMIT is %d MiB", needed>>20, limit>>20)
	}
}

func goMemoryLimit(t *testing.T, c corev1.Container) int64 {
	t.Helper()
	i := slices.IndexFunc(c.Env, func(e corev1.EnvVar) bool { return e.Name == "GOMEMLIMIT" })
	if i < 0 {
		t.Fatal("GOMEMLIMIT is not set")
	}
	quantity := resource.MustParse(strings.TrimSuffix(c.Env[i].Value, "B"))
	return quantity.Value()
}

// checkMemory checks that GOMEMLIMIT leaves 20% of the limit, and at least 96 MiB, to the kernel.
func checkMemory(t *testing.T, c corev1.Container) {
	t.Helper()
	heap := goMemoryLimit(t, c)
	limit := c.Resources.Limits.Memory().Value()
	const mebi = 1 << 20
	if most := min(limit*4/5+mebi, limit-96*mebi); heap > most || heap < most*9/10 {
		t.Errorf("heap %d of %d bytes; %d at most", heap, limit, most)
	}
	if !c.Resources.Limits.Cpu().IsZero() {
		t.Errorf("a CPU limit of %v would cause throttling", c.Resources.Limits.Cpu())
	}
}

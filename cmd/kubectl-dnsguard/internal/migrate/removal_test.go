package migrate

import (
	"fmt"
	"strings"
	"testing"

	gocmp "github.com/google/go-cmp/cmp"
)

// TestGuideHasCommands ties the commands to the guide, which the cluster test runs.
func TestGuideHasCommands(t *testing.T) {
	guide := readFile(t, "../../../../docs/guide/migrate.md")
	c := cluster{replace: []string{"nodelocaldns", "node-local-dns"}}.plan(t).Commands
	for _, command := range []string{c.Restrict, c.Restore, c.Delete} {
		if !strings.Contains(guide, "\n    "+command+"\n") {
			t.Errorf("the guide lacks %q", command)
		}
	}
}

func TestRestoreKeepsStrategy(t *testing.T) {
	onDelete := []string{"  template:", "  updateStrategy: {type: OnDelete}\n  template:"}
	restricted := append([]string{"      containers:", "      nodeSelector: {dnsguard.io/nodelocal: 'true'}\n      containers:"}, onDelete...)
	for want, replace := range map[string][]string{"OnDelete": onDelete, "RollingUpdate": restricted} {
		if got := (cluster{replace: replace}).plan(t).Commands.Restore; !strings.Contains(got, want) {
			t.Errorf("want %s in %s", want, got)
		}
	}
}

func TestOtherDaemonSetIsNotNamed(t *testing.T) {
	p := cluster{args: "-conf, Corefile", replace: []string{"hostNetwork: true", "hostNetwork: false"}}.plan(t)
	if p.Commands != (Commands{}) || len(p.Problems) == 0 {
		t.Errorf("commands %+v, problems %q", p.Commands, p.Problems)
	}
}

// ownedPod returns a running pod's document. owner is "KIND/NAME" or empty.
func ownedPod(namespace, name, owner, labels, spec string) string {
	if kind, name, ok := strings.Cut(owner, "/"); ok {
		owner = fmt.Sprintf("{kind: %s, name: %s, controller: true}", kind, name)
	}
	return fmt.Sprintf(`kind: Pod
metadata: {namespace: %s, name: %s, ownerReferences: [%s], labels: {%s}}
spec: {%s}
status: {podIP: 10.0.0.1}
---
`, namespace, name, owner, labels, spec)
}

func TestSharedLabels(t *testing.T) {
	const label = "k8s-app: kube-dns"
	// If this pod were taken for CoreDNS, its nameserver would be reported as a difference.
	c := cluster{
		replace: []string{"app: cache", label},
		more:    ownedPod("kube-system", "a", "DaemonSet/nodelocaldns", label, "hostNetwork: true, dnsConfig: {nameservers: [192.0.2.1]}"),
	}
	if _, err := planOf(c.objects(t), Options{}); err == nil || !strings.Contains(err.Error(), "may be the cluster's DNS server") {
		t.Errorf("the DaemonSet has the Service's only pods: got %v", err)
	}

	c.more += ownedPod("kube-system", "b", "ReplicaSet/coredns-1", label, "")
	p := c.plan(t)
	wantProblems(t, p, []string{"match the DNS Service's selector k8s-app=kube-dns"})
	if diff := gocmp.Diff(cluster{}.plan(t).Commands, p.Commands); diff != "" {
		t.Errorf("the commands depend on labels:\n%s", diff)
	}
}

func TestRestarts(t *testing.T) {
	const host, clusterDNS = "hostNetwork: true", "hostNetwork: true, dnsPolicy: ClusterFirstWithHostNet"
	const own = "hostNetwork: true, dnsPolicy: None, dnsConfig: {nameservers: [%s]}"
	pods := []string{
		ownedPod("edge", "envoy-a", "ReplicaSet/envoy-5d", "pod-template-hash: 5d", clusterDNS),
		ownedPod("edge", "envoy-b", "ReplicaSet/envoy-7f", "pod-template-hash: 7f", clusterDNS),
		ownedPod("edge", "link-local", "", "", fmt.Sprintf(own, "169.254.20.10")),
		ownedPod("edge", "db-0", "StatefulSet/db", "", fmt.Sprintf(own, "10.96.0.10")),
		ownedPod("kube-system", "etcd-n1", "Node/n1", "", host+", dnsPolicy: ClusterFirst"),
		ownedPod("kube-system", "etcd-n2", "Node/n2", "", host+", dnsPolicy: Default"),
		ownedPod("edge", "forged-name", `DaemonSet/"x\n    kubectl delete pods --all"`, "", clusterDNS),
		ownedPod("edge", "forged-kind", `"$(reboot)"/x`, "", clusterDNS),
		// Not listed:
		ownedPod("edge", "other-server", "", "", fmt.Sprintf(own, "192.0.2.1")),
		ownedPod("edge", "pod-network", "", "", "dnsPolicy: ClusterFirstWithHostNet"),
		strings.Replace(ownedPod("edge", "finished", "", "", clusterDNS), "podIP:", "phase: Succeeded, podIP:", 1),
		ownedPod("kube-system", "cache", "DaemonSet/nodelocaldns", "", host),
		ownedPod("kube-system", "guard", "DaemonSet/dnsguard", "app.kubernetes.io/name: dnsguard", host),
		ownedPod("kube-system", "coredns", "DaemonSet/coredns", "k8s-app: kube-dns", host),
	}
	for i := range 100 {
		pods = append(pods, ownedPod("logs", fmt.Sprint("agent-", i), "DaemonSet/agent", "", clusterDNS))
	}
	var got [][]string
	for _, note := range (cluster{more: strings.Join(pods, "")}).plan(t).Notes {
		if _, list, ok := strings.Cut(note, "\n    "); ok {
			got = append(got, strings.Split(list, "\n    "))
		}
	}
	want := [][]string{
		{
			"edge deployment/envoy (2 pods)", "edge pod/forged-kind", "edge pod/forged-name", "edge pod/link-local",
			"edge statefulset/db", "logs daemonset/agent (100 pods)",
		},
		{"kube-system static pod/etcd (2 pods)"},
	}
	if diff := gocmp.Diff(want, got); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

package kube

import (
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

func TestWorkload(t *testing.T) {
	for _, tt := range []struct{ pod, generateName, kind, owner, hash, want string }{
		{"cart-2-7d9f8c6b5-x2x4z", "", "ReplicaSet", "cart-2-7d9f8c6b5", "7d9f8c6b5", "cart-2"},
		{"rollout-7d9f8c6b5-x2x4z", "", "ReplicaSet", "rollout-7d9f8c6b5", "", "rollout"},
		{"postgres-16-0", "", "StatefulSet", "postgres-16", "", "postgres-16"},
		{"agent-x2x4z", "", "DaemonSet", "agent", "", "agent"},
		{"daily-backup-29012345-x2x4z", "", "Job", "daily-backup-29012345", "", "daily-backup"},
		{"build-q7wzn-1234", "", "Workflow", "build-q7wzn", "", "build"},
		{"proxy-node1", "", "Node", "node1", "", "proxy"},
		{"runner-x2x4z", "runner-", "", "", "", "runner"},
		{"task-0a1b2c3d4e-7", "", "", "", "", "task"},
		{"debug", "", "", "", "", "debug"},
	} {
		p := runningPod("shop", tt.pod, "10.244.1.5")
		p.GenerateName, p.Labels = tt.generateName, map[string]string{"pod-template-hash": tt.hash}
		if tt.kind != "" {
			p.OwnerReferences = []metav1.OwnerReference{{Kind: "ConfigMap", Name: "other"}, {Kind: tt.kind, Name: tt.owner, Controller: new(true)}}
		}
		if got := workload(p); got != tt.want {
			t.Errorf("workload of %s = %q, want %q", tt.pod, got, tt.want)
		}
	}
}

func TestSanitizeName(t *testing.T) {
	if got, want := sanitizeName("web-1\x1b[2J\n\t\xff"), "web-1_[2J___"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

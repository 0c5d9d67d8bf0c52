package kube

import (
	"cmp"
	"fmt"
	"regexp"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// generatedSuffix matches what controllers append to a name for each run: numbers (a CronJob's
// schedule time), hexadecimal hashes, and the output of apimachinery's rand.String, which has no
// vowels.
var generatedSuffix = regexp.MustCompile(`(-([0-9]+|[0-9a-f]{8,}|[bcdfghjklmnpqrstvwxz2456789]{5,10}))+$`)

// workload returns a name for the pod that is the same for all replicas, rollouts and runs. It is
// derived from the Pod alone: watching ReplicaSets and Jobs on every node would cost too much.
func workload(p *corev1.Pod) string {
	name := cmp.Or(strings.TrimSuffix(p.GenerateName, "-"), p.Name)
	owner := metav1.GetControllerOfNoCopy(p)
	hash := p.Labels["pod-template-hash"]
	switch {
	case owner == nil:
	case owner.Kind == "Node": // a static pod
		return strings.TrimSuffix(p.Name, "-"+owner.Name)
	case owner.Kind == "StatefulSet", owner.Kind == "DaemonSet":
		return owner.Name
	case owner.Kind == "ReplicaSet" && hash != "":
		return strings.TrimSuffix(owner.Name, "-"+hash)
	default:
		name = owner.Name
	}
	return generatedSuffix.ReplaceAllString(name, "")
}

var unprintable = regexp.MustCompile(`[^[:graph:]]`)

// sanitizeName makes a name safe for metric labels and terminals. The API server does not
// validate the names of owners.
func sanitizeName(name string) string {
	return unprintable.ReplaceAllString(fmt.Sprintf("%.63s", name), "_")
}

package main

import (
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/dnsguard/dnsguard/internal/cli"
)

// The plugin reaches the daemons of all releases, and warns only where two remain on a node.
func TestReleases(t *testing.T) {
	c, serves, waits := newCluster(t), prints(0, fineStatus, ""), prints(1, degradedStatus, "")
	of := func(release string, p *corev1.Pod) *corev1.Pod {
		p.Labels["app.kubernetes.io/instance"] = release
		return p
	}
	of("dnsguard", c.addDaemon("main", serves))
	of("dnsguard", c.addLookalike("kube-system", "surge", "main", waits)).Status.Conditions = nil
	of("dnsguard-canary", c.addDaemon("moving", serves))
	of("dnsguard", c.addLookalike("kube-system", "leaving", "moving", waits)).DeletionTimestamp = new(metav1.Now())
	of("other", c.addDaemon("both", serves))
	of("dnsguard", c.addLookalike("kube-system", "waiting", "both", waits)).Status.Conditions = nil
	c.addNode("labeled", map[string]string{"dnsguard.io/canary": "true"})

	const warning = "warning: releases dnsguard, other select the same node both, where only one can run: uninstall one, or set canary=true in exactly one\n"
	for line, want := range map[string]string{"status --all": warning, "status --node both": warning, "status --node main": "", "status --node moving": ""} {
		code, _, errs := c.run(line)
		wantCode(t, code, cli.ExitOK, errs)
		if errs != want {
			t.Errorf("%s: got %q, want %q", line, errs, want)
		}
	}
	_, out, _ := c.run("status --all --output=json")
	contains(t, out, "the node has the label dnsguard.io/canary")
}

// If a command fails while a pod is replaced, the error describes the pod and does not blame the
// kubelet.
func TestPodBeingReplaced(t *testing.T) {
	const (
		replaced = "dnsguard's pod is being replaced or removed: try again"
		starting = "dnsguard's pod is starting: try again"
	)
	type state func(*corev1.Pod) *corev1.Pod
	running := func(p *corev1.Pod) *corev1.Pod { return p }
	gone := func(*corev1.Pod) *corev1.Pod { return nil }
	terminating := func(p *corev1.Pod) *corev1.Pod {
		p.DeletionTimestamp = new(metav1.Now())
		return p
	}
	exited := func(p *corev1.Pod) *corev1.Pod {
		p.Status.ContainerStatuses[0].State.Terminated = &corev1.ContainerStateTerminated{Reason: "Completed"}
		return terminating(p)
	}
	pending := func(p *corev1.Pod) *corev1.Pod {
		p.Status = corev1.PodStatus{Phase: corev1.PodPending}
		return p
	}
	waiting := func(reason string) state {
		return func(p *corev1.Pod) *corev1.Pod {
			p.Status.ContainerStatuses[0].State.Waiting = &corev1.ContainerStateWaiting{Reason: reason}
			return p
		}
	}
	for name, tt := range map[string]struct {
		listed, later state
		daemon        program // nil if exec fails
		want          string
	}{
		"terminating":           {terminating, terminating, nil, replaced},
		"control socket closed": {terminating, terminating, prints(cli.ExitNoDaemon, "", ""), replaced},
		"exited":                {exited, gone, nil, replaced},
		"killed during exec":    {running, terminating, prints(137, "", ""), replaced},
		"just deleted":          {running, gone, nil, replaced},
		"pending":               {pending, pending, nil, starting},
		"creating":              {waiting("ContainerCreating"), running, nil, starting},
		"just crashed":          {running, waiting("CrashLoopBackOff"), nil, "not running (CrashLoopBackOff)"},
		"unreachable":           {running, running, nil, "check the node and its kubelet"},
	} {
		for _, line := range []string{"status --all", "top --all", "flush --all", "log --all", "status --node n1"} {
			t.Run(name+"/"+line, func(t *testing.T) {
				c := newCluster(t)
				pod := c.addDaemon("n1", tt.daemon)
				c.changed = map[string]*corev1.Pod{pod.Name: tt.later(pod.DeepCopy())}
				tt.listed(pod)
				code, out, errs := c.run(line + " --request-timeout=1m")
				wantCode(t, code, cli.ExitNoDaemon, errs)
				contains(t, out+errs, tt.want)
			})
		}
	}
}

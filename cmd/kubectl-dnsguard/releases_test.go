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

//go:build linux && long

package cluster

import "testing"

// TestGuardOnly installs presets/guard-only.yaml with the install guide's commands. dnsguard must
// become ready, add nothing to the node's network, and free a client in the incident of
// TestIncident.
func TestGuardOnly(t *testing.T) {
	w := realTimeFixture(t)
	t.Cleanup(func() {
		w.shell("helm uninstall dnsguard -n kube-system --ignore-not-found --cascade=foreground --wait")
		w.apply(manifest(t))
		w.kubectl("-n", "kube-system", "rollout", "status", "ds/dnsguard")
	})
	w.removeFromNodes()

	w.runDocumented(fromFile(guideCommand(t, "start/install.md", "The conntrack guard alone", "guard-only.yaml")))
	if got := w.releasesOn(w.with); got != "dnsguard=True " {
		t.Fatalf("the pods on %s are %q, want one that is ready", w.with.Name, got)
	}

	control := startMesh(t, w.without.pod)
	hangs := w.endpointOf(w.without, "app=client", control)
	guarded := w.startMeshPinnedTo(hangs, "app=client")
	w.checkIncident(hangs, control, map[string]*meshClient{"guarded only": guarded})
	w.expectCleanNode(w.with)
}

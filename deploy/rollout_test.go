//go:build linux

package deploy

import (
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/util/validation"
)

const (
	nameLabel     = "app.kubernetes.io/name"
	instanceLabel = "app.kubernetes.io/instance"
	canaryNode    = "dnsguard.io/canary=true"

	allMonitoring = `podMonitor: {enabled: true}, prometheusRule: {enabled: true}, dashboard: {enabled: true}`
)

// TestReleaseNames checks that every object is named and labeled after its release.
func TestReleaseNames(t *testing.T) {
	longest := strings.Repeat("a", 53) // that Helm accepts
	for release, name := range map[string]string{
		"dnsguard": "dnsguard", "dnsguard-canary": "dnsguard-canary", "dns": "dns-dnsguard", "1": "1-dnsguard", longest: longest + "-dnsguard",
	} {
		check(t, renderRelease(t, release, ""))
		if errs := validation.IsDNS1123Label(name); len(errs) > 0 {
			t.Errorf("%s: %q", name, errs)
		}
		want := map[string]string{
			nameLabel: "dnsguard", instanceLabel: release,
			"app.kubernetes.io/managed-by": "Helm", "app.kubernetes.io/version": "dev", "helm.sh/chart": "dnsguard-" + chartVersion(t),
		}
		for key, o := range renderRelease(t, release, "{"+allMonitoring+"}") {
			if strings.TrimSuffix(o.GetName(), "-dashboard") != name || !labels.SelectorFromSet(want).Matches(labels.Set(o.GetLabels())) {
				t.Errorf("release %s has %s with the labels %v; want %s with %v", release, key, o.GetLabels(), name, want)
			}
		}
	}
}

// TestStagedRollout renders a main release and a canary with the same values.
func TestStagedRollout(t *testing.T) {
	releases := map[string]objects{
		"main":   renderRelease(t, "dnsguard", "{"+allMonitoring+"}"),
		"canary": renderRelease(t, "dnsguard-canary", "{canary: true, "+allMonitoring+"}"),
	}
	check(t, releases["canary"])
	for key := range releases["canary"] {
		if releases["main"][key] != nil || strings.HasPrefix(key, "PrometheusRule ") || strings.HasSuffix(key, "-dashboard") {
			t.Errorf("the canary must not have %s", key)
		}
	}
	for owner, all := range releases {
		ds := only[*appsv1.DaemonSet](t, all)
		monitor, ok := all["PodMonitor kube-system/"+ds.Name].(*unstructured.Unstructured)
		if !ok {
			t.Fatalf("%s has no PodMonitor: %v", owner, all.keys())
		}
		scraped, _, _ := unstructured.NestedStringMap(monitor.Object, "spec", "selector", "matchLabels")
		for release, other := range releases {
			pod := labels.Set(only[*appsv1.DaemonSet](t, other).Spec.Template.Labels)
			for kind, selector := range map[string]labels.Set{"DaemonSet": ds.Spec.Selector.MatchLabels, "PodMonitor": scraped} {
				if got := selector.AsSelector().Matches(pod); got != (release == owner) {
					t.Errorf("the %s of %s selects the pods of %s: %v", kind, owner, release, got)
				}
			}
		}
	}
}

// TestCanaryNodes checks that no node gets both releases, whatever the affinity.
func TestCanaryNodes(t *testing.T) {
	const zones = `affinity: {nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [` +
		`{matchExpressions: [{key: zone, operator: In, values: [a]}]}, {matchExpressions: [{key: zone, operator: In, values: [b]}]}]}}}`
	for values, nodes := range map[string]map[string]string{ // the release by the node's labels
		"":               {"": "main", canaryNode: "canary", "dnsguard.io/off=true": "", "dnsguard.io/off=true " + canaryNode: ""},
		"affinity: null": {"": "main", canaryNode: "canary"},
		zones:            {"zone=a": "main", "zone=b": "main", "zone=a " + canaryNode: "canary", "zone=b " + canaryNode: "canary", "zone=c " + canaryNode: ""},
	} {
		for release, more := range map[string]string{"main": "", "canary": "\ncanary: true"} {
			affinity := only[*appsv1.DaemonSet](t, renderChart(t, values+more)).Spec.Template.Spec.Affinity
			for node, want := range nodes {
				if got := runsOn(t, affinity, strings.Fields(node)...); got != (release == want) {
					t.Errorf("with %q, %s runs on a node with the labels %q: %v", values, release, node, got)
				}
			}
		}
	}
}

// Prometheus may select monitors and rules by a label that the chart also sets.
func TestMonitoringLabelsTakePrecedence(t *testing.T) {
	const own = `{enabled: true, labels: {` + instanceLabel + `: prometheus}}`
	all := renderChart(t, "{podMonitor: "+own+", prometheusRule: "+own+", dashboard: "+own+"}")
	for _, key := range []string{"PodMonitor kube-system/dnsguard", "PrometheusRule kube-system/dnsguard", "ConfigMap kube-system/dnsguard-dashboard"} {
		if got := all[key].GetLabels()[instanceLabel]; got != "prometheus" {
			t.Errorf("%s has %s: %s", key, instanceLabel, got)
		}
	}
}

// A second pod of the same release would appear ready while it waits for the first.
func TestSurgeIsRejected(t *testing.T) {
	for _, surge := range []string{"1", "10%"} {
		_, err := template(t, "kube-system", "updateStrategy: {rollingUpdate: {maxSurge: "+surge+", maxUnavailable: 0}}")
		if err == nil || !strings.Contains(err.Error(), "maxSurge must be 0") {
			t.Errorf("maxSurge %s: %v", surge, err)
		}
	}
}

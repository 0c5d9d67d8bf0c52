//go:build linux

package deploy

import (
	"iter"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"helm.sh/helm/v3/pkg/chartutil"
	"helm.sh/helm/v3/pkg/strvals"
	networkingv1 "k8s.io/api/networking/v1"
	"sigs.k8s.io/yaml"

	"github.com/dnsguard/dnsguard/internal/config"
)

// TestGuide checks that the configuration snippets, Helm commands and paths in the
// guides and the reference are valid.
func TestGuide(t *testing.T) {
	guide := ""
	for _, text := range readFiles(t, "../README.md", "../docs/start/*.md", "../docs/guide/*.md", "../docs/concepts/*.md",
		"../docs/reference/*.md", "../docs/runbook.md") {
		guide += text
	}

	for _, m := range regexp.MustCompile("`((?:upstreams|cache|limits|guard|intercept|kubernetes|timeouts|search): [{\\[][^`]*)`").FindAllStringSubmatch(guide, -1) {
		if _, err := config.Parse("guide", []byte(m[1]), nil); err != nil {
			t.Errorf("%s: %v", m[1], err)
		}
	}

	policies := 0
	for _, m := range regexp.MustCompile("(?s)```yaml\n(egress:.*?)```").FindAllStringSubmatch(guide, -1) {
		var spec networkingv1.NetworkPolicySpec
		if err := yaml.UnmarshalStrict([]byte(m[1]), &spec); err != nil || len(spec.Egress) == 0 {
			t.Errorf("%v\n%s", err, m[1])
		}
		policies++
	}
	if policies == 0 {
		t.Error("no policy")
	}

	// Each Helm command must render objects that pass the common checks.
	helm := regexp.MustCompile(`helm (?:install|upgrade) (\S+) oci://REGISTRY/charts/dnsguard --version \S+ -n (\S+)([^\n]*)`).FindAllStringSubmatch(guide, -1)
	for _, m := range helm {
		var presets []string
		for _, file := range regexp.MustCompile(`-f deploy/helm/dnsguard/presets/(\S+)\.yaml`).FindAllStringSubmatch(m[3], -1) {
			presets = append(presets, file[1])
		}
		text, err := Presets(presets...)
		if err != nil {
			t.Fatal(err)
		}
		values, err := chartutil.ReadValues([]byte(text))
		if err != nil {
			t.Fatal(err)
		}
		for _, set := range regexp.MustCompile(`--set '?([^' ]+)`).FindAllStringSubmatch(m[3], -1) {
			if err := strvals.ParseInto(set[1], values); err != nil {
				t.Errorf("%s: %v", m[0], err)
			}
		}
		if text, err = values.YAML(); err != nil {
			t.Fatal(err)
		}
		rendered, err := templateRelease(t, m[1], m[2], string(text))
		if err != nil {
			t.Errorf("%s: %v", m[0], err)
			continue
		}
		all, err := decode([]byte(rendered))
		if err != nil {
			t.Fatal(err)
		}
		check(t, all)
	}
	if len(helm) < 2 {
		t.Errorf("%d commands for Helm", len(helm))
	}

	// After these kubectl commands, deploy/NAME is a Deployment and not a path.
	guide = regexp.MustCompile(`(kubectl -n \S+ (?:logs|scale|rollout status)) deploy/`).ReplaceAllString(guide, "$1 ")
	for _, path := range regexp.MustCompile(`(?:deploy|scripts)/[a-zA-Z0-9_./-]+`).FindAllString(guide, -1) {
		if _, err := os.Stat(filepath.Join("..", strings.TrimSuffix(path, "."))); err != nil {
			t.Error(err)
		}
	}
}

func chartVersion(t *testing.T) string {
	t.Helper()
	chart, err := chartutil.LoadChartfile(filepath.Join(chartDir, chartutil.ChartfileName))
	if err != nil {
		t.Fatal(err)
	}
	return chart.Version
}

// TestDocumentedVersion checks that the documents name the chart's own version. That is the one
// which a user's build pushes, and the only one that the release workflow publishes. Without a
// version, Helm would skip a pre-release, and a change of values could also upgrade dnsguard.
func TestDocumentedVersion(t *testing.T) {
	const prefix = `--version |targetRevision: |version: |version=|charts/dnsguard:|dist/dnsguard-`
	version := regexp.MustCompile(`(` + prefix + `)\d+\.\d+\.\d+(?:-[a-z]+\.\d+)?`)
	unversioned := regexp.MustCompile(`oci://REGISTRY/charts/dnsguard (?:[^-]|-[^-]|--[^v]).*`)
	current := chartVersion(t)
	for file, text := range readFiles(t, "../README.md", "../SECURITY.md", "../docs/*/*.md", "helm/dnsguard/README.md") {
		checkGenerated(t, file, version.ReplaceAllString(text, "${1}"+current))
		for _, command := range unversioned.FindAllString(text, -1) {
			t.Errorf("%s: --version does not follow the chart: %s", file, command)
		}
	}
}

// TestNoDeletionBySelector checks that documented commands name what they delete. Labels may be
// shared: some manifests of NodeLocal DNSCache use CoreDNS's. Orphaned pods block kubectl drain.
func TestNoDeletionBySelector(t *testing.T) {
	unsafe := regexp.MustCompile("kubectl [^`\n]*\\bdelete\\b[^`\n]* (-l|--selector|--field-selector|--all|--cascade=orphan).*")
	for file, text := range readFiles(t, "../*.md", "../docs/*.md", "../docs/*/*.md", "*.yaml", "helm/dnsguard/templates/NOTES.txt") {
		for _, command := range unsafe.FindAllString(text, -1) {
			t.Errorf("%s: %s", file, command)
		}
	}
}

// readFiles yields the name and the text of each matching file. Every pattern must match one.
func readFiles(t *testing.T, patterns ...string) iter.Seq2[string, string] {
	return func(yield func(file, text string) bool) {
		for _, pattern := range patterns {
			files, err := filepath.Glob(pattern)
			if err != nil || len(files) == 0 {
				t.Fatalf("no file matches %s: %v", pattern, err)
			}
			for _, file := range files {
				data, err := os.ReadFile(file)
				if err != nil {
					t.Fatal(err)
				}
				if !yield(file, string(data)) {
					return
				}
			}
		}
	}
}

// anchors returns the link anchors that GitHub derives from a page's headings.
func anchors(page string) map[string]bool {
	all := map[string]bool{}
	for _, m := range regexp.MustCompile(`(?m)^#+ (.*)$`).FindAllStringSubmatch(page, -1) {
		slug := strings.ReplaceAll(strings.ToLower(m[1]), " ", "-")
		all[regexp.MustCompile(`[^a-z0-9_-]`).ReplaceAllString(slug, "")] = true
	}
	return all
}

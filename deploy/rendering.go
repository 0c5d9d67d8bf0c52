package deploy

import (
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"helm.sh/helm/v3/pkg/chart"
	"helm.sh/helm/v3/pkg/chartutil"
	"helm.sh/helm/v3/pkg/engine"
)

// Presets merges the named presets of the chart, like repeated helm -f flags, and
// returns the values as YAML.
func Presets(names ...string) (string, error) {
	all := map[string]any{}
	for _, name := range names {
		v, err := chartutil.ReadValuesFile(filepath.Join("helm", "dnsguard", "presets", name+".yaml"))
		if err != nil {
			return "", fmt.Errorf("preset %s: %w", name, err)
		}
		all = chartutil.CoalesceTables(v, all) // the first wins
	}
	return chartutil.Values(all).YAML()
}

// Chart renders a chart as the release dnsguard with values in YAML, like helm template.
func Chart(c *chart.Chart, namespace, values string) ([]byte, error) {
	return renderWith(engine.Engine{}, c, "dnsguard", namespace, values)
}

func renderWith(e engine.Engine, c *chart.Chart, release, namespace, values string) ([]byte, error) {
	files, err := renderFiles(e, c, release, namespace, values)
	if err != nil {
		return nil, err
	}

	var out strings.Builder
	for _, name := range slices.Sorted(maps.Keys(files)) {
		if filepath.Base(name) != "NOTES.txt" {
			out.WriteString("---\n" + files[name] + "\n")
		}
	}
	return []byte(out.String()), nil
}

// renderFiles returns the text of each template by its path, such as dnsguard/templates/NOTES.txt.
func renderFiles(e engine.Engine, c *chart.Chart, release, namespace, values string) (map[string]string, error) {
	v, err := chartutil.ReadValues([]byte(values))
	if err != nil {
		return nil, err
	}
	options := chartutil.ReleaseOptions{Name: release, Namespace: namespace, IsInstall: true}
	rendered, err := chartutil.ToRenderValues(c, v, options, nil)
	if err != nil {
		return nil, err
	}
	return e.Render(c, rendered)
}

package main

import (
	"bytes"
	"path"
	"path/filepath"
	"strings"

	"github.com/Masterminds/semver/v3"
	"helm.sh/helm/v3/pkg/chart"
	"helm.sh/helm/v3/pkg/chart/loader"
	"helm.sh/helm/v3/pkg/chartutil"
)

// packagedChart is a chart's archive.
type packagedChart struct {
	*chart.Metadata
	file string
}

// isRelease reports whether a version, such as v0.1.0 or 0.1.0, also sets the chart's. Others, such
// as dev, keep that of Chart.yaml.
func isRelease(version string) bool {
	_, err := semver.StrictNewVersion(strings.TrimPrefix(version, "v"))
	return err == nil
}

// writeChart packages the chart with the release's image, version and repository.
func (r *release) writeChart() error {
	c, err := loader.LoadDir(filepath.Join("helm", "dnsguard"))
	if err != nil {
		return err
	}
	c.Metadata.AppVersion = r.version
	treeVersion := c.Metadata.Version
	if isRelease(r.version) {
		c.Metadata.Version = strings.TrimPrefix(r.version, "v")
	}
	readme := strings.NewReplacer("REGISTRY", path.Dir(r.image), treeVersion, c.Metadata.Version)
	for _, f := range c.Files {
		if f.Name == "README.md" {
			f.Data = []byte(readme.Replace(string(f.Data)))
		}
	}
	c.Metadata.Home = r.repository
	c.Metadata.Sources = []string{r.repository}
	for _, f := range c.Raw {
		if f.Name == chartutil.ValuesfileName {
			f.Data = bytes.Replace(f.Data, []byte("repository: localhost/dnsguard"), []byte("repository: "+r.image), 1)
		}
	}
	c.Values["image"].(map[string]any)["repository"] = r.image

	file, err := chartutil.Save(c, r.out)
	r.chart = packagedChart{Metadata: c.Metadata, file: file}
	return err
}

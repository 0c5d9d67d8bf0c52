// Command render writes the rendered chart to a directory, once with monitoring enabled
// (chart.yaml) and once per preset (NAME.yaml). The end-to-end tests use it instead of
// Helm: go run -C deploy ./render DIRECTORY.
package main

import (
	"fmt"
	"os"
	"path/filepath"

	"helm.sh/helm/v3/pkg/chart/loader"

	"github.com/dnsguard/dnsguard/deploy"
)

func main() {
	if len(os.Args) != 2 {
		fmt.Fprintln(os.Stderr, "usage: render DIRECTORY")
		os.Exit(2)
	}
	if err := write(os.Args[1]); err != nil {
		fmt.Fprintln(os.Stderr, "render:", err)
		os.Exit(1)
	}
}

func write(to string) error {
	chart, err := loader.LoadDir(filepath.Join("helm", "dnsguard"))
	if err != nil {
		return err
	}
	render := func(name, namespace, values string) error {
		data, err := deploy.Chart(chart, namespace, values)
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		return os.WriteFile(filepath.Join(to, name+".yaml"), data, 0o600)
	}
	if err := render("chart", "kube-system", "{podMonitor: {enabled: true}, prometheusRule: {enabled: true}}"); err != nil {
		return err
	}
	for name, namespace := range map[string]string{"rke2": "kube-system", "openshift": "openshift-dns"} {
		values, err := deploy.Presets(name)
		if err != nil {
			return err
		}
		if err := render(name, namespace, values); err != nil {
			return err
		}
	}
	return nil
}

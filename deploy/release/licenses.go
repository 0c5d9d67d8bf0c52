package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
)

// licenseDir is the image's directory for licence texts, as Red Hat's certification expects it.
const licenseDir = "licenses"

// dependencyFormat makes "go list" print the path and the directory of each module but ours.
const dependencyFormat = "{{with .Module}}{{if not .Main}}{{.Path}} {{.Dir}}{{end}}{{end}}"

// readLicenses returns the licence texts that have to accompany the daemon, by their path in the image. Those of
// the tree at source are in licenseDir, and each linked module has a directory below it. The standard library has
// the same text as golang.org/x/sys. The Dockerfile collects the same files.
func readLicenses(ctx context.Context, source string) (map[string][]byte, error) {
	cmd := exec.CommandContext(ctx, "go", "list", "-C", source, "-deps", "-f", dependencyFormat, "./cmd/dnsguard")
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0", "GOOS=linux", "GOFLAGS=", "GOWORK=off")
	cmd.Stderr = os.Stderr
	modules, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("list the daemon's modules: %w", err)
	}

	texts := map[string][]byte{}
	for _, dir := range []string{source, filepath.Join(source, "datapath", "bpf")} {
		if err := addLicenses(texts, dir, licenseDir); err != nil {
			return nil, err
		}
	}
	for _, line := range slices.Compact(slices.Sorted(strings.Lines(string(modules)))) {
		module, dir, _ := strings.Cut(strings.TrimSpace(line), " ")
		if err := addLicenses(texts, dir, path.Join(licenseDir, module)); err != nil {
			return nil, err
		}
	}
	return texts, nil
}

// addLicenses adds the licence files and notices in the directory from, as files of the directory to.
func addLicenses(texts map[string][]byte, from, to string) error {
	files, err := os.ReadDir(from)
	if err != nil {
		return err
	}
	before := len(texts)
	for _, f := range files {
		name := f.Name()
		if strings.HasPrefix(name, "LICENSE") || strings.HasPrefix(name, "NOTICE") {
			texts[path.Join(to, name)], err = os.ReadFile(filepath.Join(from, name))
			if err != nil {
				return err
			}
		}
	}
	if len(texts) == before {
		return fmt.Errorf("%s has no file LICENSE*: check that the image may contain its code", from)
	}
	return nil
}

package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path"
	"slices"
	"strings"
)

// licenseDir is the image's directory for licence texts, as Red Hat's certification expects it.
const licenseDir = "licenses"

// dependencyFormat makes "go list" print the path and the directory of each module but ours.
const dependencyFormat = "{{with .Module}}{{if not .Main}}{{.Path}} {{.Dir}}{{end}}{{end}}"

// readLicenses returns the licence texts that have to accompany the daemon, by their path in the
// image. Those of the tree at source are in licenseDir, and each linked module has a directory
// below it. The standard library has the same text as golang.org/x/sys. The Dockerfile collects the
// same files.
func readLicenses(ctx context.Context, source string) (map[string][]byte, error) {
	cmd := exec.CommandContext(ctx, "go", "list", "-C", source, "-deps", "-f", dependencyFormat, "./cmd/dnsguard")
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0", "GOOS=linux", "GOFLAGS=", "GOWORK=off")
	cmd.Stderr = os.Stderr
	modules, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("list the daemon's modules: %w", err)
	}

	texts := map[string][]byte{}
	for _, file := range []string{"LICENSE", "datapath/bpf/LICENSE.GPL-2.0", "datapath/bpf/LICENSE.MIT"} {
		texts[path.Join(licenseDir, path.Base(file))], err = fs.ReadFile(os.DirFS(source), file)
		if err != nil {
			return nil, err
		}
	}
	for _, line := range slices.Compact(slices.Sorted(strings.Lines(string(modules)))) {
		module, dir, _ := strings.Cut(strings.TrimSpace(line), " ")
		if err := addLicenses(texts, os.DirFS(dir), path.Join(licenseDir, module)); err != nil {
			return nil, fmt.Errorf("%s: %w", module, err)
		}
	}
	return texts, nil
}

// addLicenses adds a module's licence files and notices below the directory to. It searches the
// whole module, because code that was copied into it has its own.
func addLicenses(texts map[string][]byte, module fs.FS, to string) error {
	before := len(texts)
	err := fs.WalkDir(module, ".", func(file string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		if strings.HasPrefix(d.Name(), "LICENSE") || strings.HasPrefix(d.Name(), "NOTICE") {
			texts[path.Join(to, file)], err = fs.ReadFile(module, file)
		}
		return err
	})
	if err == nil && len(texts) == before {
		return errors.New("no file is named LICENSE*: check that the image may contain this module")
	}
	return err
}

//go:build linux

package testbed

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
)

// BuildTool builds a main package from one of the repository's nested modules, such
// as "e2e/tools/coredns", and returns the binary's path under root/.cache/bin. The
// first build takes minutes. Later ones only check that the binary is up to date.
func BuildTool(ctx context.Context, root, dir string) (string, error) {
	exe, err := filepath.Abs(filepath.Join(root, ".cache", "bin", strings.ReplaceAll(dir, "/", "-")))
	if err != nil {
		return "", err
	}
	// The flags match package kubelab's, so the two share compiled packages.
	cmd := exec.CommandContext(ctx, "go", "build", "-C", filepath.Join(root, dir), "-trimpath", "-buildvcs=false",
		"-gcflags=all=-dwarf=false", "-gcflags=std=", "-ldflags", "-s -w", "-o", exe, ".")
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0", "GOWORK=off", "GOFLAGS=")
	if out, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build %s: %w\n%s", dir, err, out)
	}
	return exe, nil
}

// BuildDaemon builds dnsguard from the repository at root into dir, with additional flags
// for "go build", and returns the binary's path. As in a release, cgo is off unless -race needs it.
func BuildDaemon(ctx context.Context, root, dir string, flags ...string) (string, error) {
	exe := filepath.Join(dir, "dnsguard")
	args := append([]string{"build", "-buildvcs=false", "-ldflags=-s -w", "-o", exe}, flags...)
	cgo := "CGO_ENABLED=0"
	if slices.Contains(flags, "-race") {
		cgo = "CGO_ENABLED=1"
	}
	cmd := exec.CommandContext(ctx, "go", append(args, root+"/cmd/dnsguard")...)
	cmd.Env = append(os.Environ(), cgo)
	if out, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build dnsguard: %w\n%s", err, out)
	}
	return exe, nil
}

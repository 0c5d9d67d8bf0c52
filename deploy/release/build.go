package main

import (
	"bytes"
	"context"
	"debug/elf"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
)

// target is a command of the repository on one platform.
type target struct{ command, system, arch string }

func (t target) String() string { return t.command + "-" + t.system + "-" + t.arch }

// executable returns the name that the command must have on its platform.
func (t target) executable() string {
	if t.system == "windows" {
		return t.command + ".exe"
	}
	return t.command
}

func pluginTarget(system, arch string) target {
	return target{command: "kubectl-dnsguard", system: system, arch: arch}
}

func hostPlugin() target { return pluginTarget(runtime.GOOS, runtime.GOARCH) }

// targets returns the binaries that the release needs.
func (r *release) targets() []target {
	var all []target
	for _, arch := range r.arches {
		all = append(all, target{command: "dnsguard", system: "linux", arch: arch})
	}
	if len(r.plugins) == 0 {
		return append(all, hostPlugin())
	}
	return append(all, r.plugins...)
}

// build compiles the tree at source into the directory bin. The settings that could differ
// between hosts are fixed, so that the binaries are reproducible.
func (r *release) build(ctx context.Context, source, bin string) error {
	for _, t := range r.targets() {
		fmt.Fprintln(os.Stderr, "building", t)
		cmd := exec.CommandContext(ctx, "go", "build", "-C", source, "-trimpath", "-buildvcs=false",
			"-ldflags", "-s -w -X main.version="+r.version, "-o", filepath.Join(bin, t.String()), "./cmd/"+t.command)
		cmd.Env = append(os.Environ(), "CGO_ENABLED=0", "GOOS="+t.system, "GOARCH="+t.arch,
			"GOAMD64=v1", "GOARM64=v8.0", "GOFLAGS=", "GOWORK=off")
		cmd.Stderr = os.Stderr
		if err := cmd.Run(); err != nil {
			return fmt.Errorf("build %v: %w", t, err)
		}
	}
	return nil
}

// verify builds a copy of the tree at source in the directory scratch, and checks that the
// binaries are the same, and static.
func (r *release) verify(ctx context.Context, source, scratch string) error {
	if err := copySource(source, scratch); err != nil {
		return err
	}
	if err := r.build(ctx, scratch, scratch); err != nil {
		return err
	}
	for _, t := range r.targets() {
		if err := compareBuilds(t, r.bin, scratch); err != nil {
			return err
		}
	}
	return nil
}

// sourceDirs returns the directories that the binaries are built from.
func sourceDirs() []string {
	return []string{"cmd", "ctguard", "datapath", "internal", "iptables", "resolver"}
}

// copySource copies the files that the binaries are built from.
func copySource(source, scratch string) error {
	for _, dir := range sourceDirs() {
		if err := os.CopyFS(filepath.Join(scratch, dir), os.DirFS(filepath.Join(source, dir))); err != nil {
			return err
		}
	}
	for _, file := range []string{"go.mod", "go.sum"} {
		data, err := os.ReadFile(filepath.Join(source, file))
		if err != nil {
			return err
		}
		if err := os.WriteFile(filepath.Join(scratch, file), data, 0o600); err != nil {
			return err
		}
	}
	return nil
}

// compareBuilds checks that the binaries of t in two directories are the same and, for Linux,
// static.
func compareBuilds(t target, firstDir, secondDir string) error {
	first, firstErr := os.ReadFile(filepath.Join(firstDir, t.String()))
	second, secondErr := os.ReadFile(filepath.Join(secondDir, t.String()))
	if err := errors.Join(firstErr, secondErr); err != nil {
		return err
	}
	if !bytes.Equal(first, second) {
		return fmt.Errorf("two builds of %v differ", t)
	}
	if t.system != "linux" {
		return nil
	}

	program, err := elf.NewFile(bytes.NewReader(first))
	if err != nil {
		return fmt.Errorf("%v: %w", t, err)
	}
	if slices.ContainsFunc(program.Progs, func(p *elf.Prog) bool { return p.Type == elf.PT_INTERP }) {
		return fmt.Errorf("%v is not static", t)
	}
	return nil
}

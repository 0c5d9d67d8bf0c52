package kubelab

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
)

// kubernetesVersion is the version that the binaries report. e2e/tools/go.mod pins the
// source.
const kubernetesVersion = "v1.37.2"

// [Build] writes a release of dnsguard with this version to this directory of the repository.
const (
	ReleaseVersion = "v0.0.0-e2e"
	ReleaseDir     = ".cache/release"
)

// Programs holds the binaries and container images of a cluster.
type Programs struct {
	Dir     string   // contains the binaries
	Plugins string   // contains kubectl-dnsguard
	Images  []string // archives: localhost/pause, localhost/coredns and dnsguard
}

func (p *Programs) path(name string) string { return filepath.Join(p.Dir, name) }

// Build builds dnsguard's release image from the repository at root and returns it with
// the programs pinned in e2e/tools. Those are cached in .cache/e2e under a digest of
// that module. Building them takes minutes and is announced on progress.
func Build(ctx context.Context, root string, progress io.Writer) (*Programs, error) {
	root, err := filepath.Abs(root)
	if err != nil {
		return nil, err
	}
	cache := filepath.Join(root, ".cache", "e2e")
	if err := os.MkdirAll(cache, 0o755); err != nil {
		return nil, err
	}
	unlock, err := lock(filepath.Join(cache, "lock"))
	if err != nil {
		return nil, err
	}
	defer unlock()
	release := filepath.Join(root, ReleaseDir)
	for _, args := range [][]string{
		{"go", "run", "-C", filepath.Join(root, "deploy"), "./release", "-version", ReleaseVersion, "-out", release},
	} {
		cmd := exec.CommandContext(ctx, args[0], args[1:]...)
		if text, err := cmd.CombinedOutput(); err != nil {
			return nil, fmt.Errorf("%q: %w\n%s", args, err, text)
		}
	}
	tools := filepath.Join(root, "e2e", "tools")
	key, err := digest(tools)
	if err != nil {
		return nil, err
	}
	p := &Programs{Dir: filepath.Join(cache, key), Plugins: release}
	p.Images = []string{p.path("pause.tar"), p.path("coredns.tar"), filepath.Join(release, "dnsguard-image-"+runtime.GOARCH+".tar")}
	if _, err := os.Stat(p.Dir); !errors.Is(err, fs.ErrNotExist) {
		return p, err
	}
	if _, err := fmt.Fprintf(progress, "building the cluster's programs into %s; this takes about ten minutes, once\n", p.Dir); err != nil {
		return nil, err
	}
	if err := clean(cache); err != nil {
		return nil, err
	}
	building := p.Dir + ".building"
	if err := os.MkdirAll(building, 0o755); err != nil {
		return nil, err
	}
	if err := buildTools(ctx, tools, building); err != nil {
		return nil, err
	}
	for _, name := range []string{"pause", "coredns"} {
		if err := writeImage(filepath.Join(building, name)); err != nil {
			return nil, err
		}
	}
	return p, os.Rename(building, p.Dir)
}

// compilerFlags disables DWARF, which saves a seventh of the compile time. The standard
// library keeps its flags, to share the build cache.
func compilerFlags() []string { return []string{"-gcflags=all=-dwarf=false", "-gcflags=std="} }

// buildTools builds the programs of the tools module as static binaries.
func buildTools(ctx context.Context, tools, out string) error {
	// Without these flags Kubernetes reports v0.0.0.
	const version = "k8s.io/component-base/version."
	minor := strings.Split(kubernetesVersion, ".")[1]
	args := append([]string{"build", "-C", tools, "-mod=readonly", "-trimpath", "-buildvcs=false", "-o", out + "/"}, compilerFlags()...)
	args = append(args, "-ldflags", fmt.Sprintf("-s -w -X %[1]sgitVersion=%[2]s -X %[1]sgitMajor=1 -X %[1]sgitMinor=%[3]s", version, kubernetesVersion, minor))
	cmd := exec.CommandContext(ctx, "go", append(args, "tool", "./coredns", "./kube-router", "./pause")...)
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0", "GOWORK=off", "GOFLAGS=")
	if text, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("build the cluster's programs: %w\n%s", err, text)
	}
	return nil
}

// digest returns the cache key of the tools module.
func digest(tools string) (string, error) {
	text := fmt.Appendln(nil, runtime.Version(), runtime.GOARCH, compilerFlags())
	sources, err := filepath.Glob(filepath.Join(tools, "*", "*.go"))
	if err != nil {
		return "", err
	}
	for _, file := range append(sources, filepath.Join(tools, "go.mod"), filepath.Join(tools, "go.sum")) {
		data, err := os.ReadFile(file)
		if err != nil {
			return "", err
		}
		text = fmt.Appendf(text, "%s %x\n", filepath.Base(file), sha256.Sum256(data))
	}
	sum := sha256.Sum256(text)
	return hex.EncodeToString(sum[:])[:12], nil
}

// clean removes outdated and interrupted builds, about 700 MB each.
func clean(cache string) error {
	entries, err := os.ReadDir(cache)
	if err != nil {
		return err
	}
	for _, e := range entries {
		if e.IsDir() {
			if err := os.RemoveAll(filepath.Join(cache, e.Name())); err != nil {
				return err
			}
		}
	}
	return nil
}

// lock keeps other processes from building at the same time.
func lock(path string) (unlock func(), err error) {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o644)
	if err != nil {
		return nil, err
	}
	if err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX); err != nil {
		return nil, errors.Join(fmt.Errorf("lock %s: %w", path, err), f.Close())
	}
	return func() { _ = f.Close() }, nil
}

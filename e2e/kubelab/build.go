//go:build linux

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
	"slices"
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

// kubernetesPrograms are the programs that KUBE_BIN provides.
func kubernetesPrograms() []string {
	return []string{
		"etcd",
		"kube-apiserver",
		"kube-controller-manager",
		"kube-scheduler",
		"kubelet",
		"kube-proxy",
		"kubectl",
	}
}

// Programs holds the binaries and container images of a cluster.
type Programs struct {
	Images []string // archives: localhost/pause, localhost/coredns, dnsguard and BusyBox
	Minor  int      // of the Kubernetes version

	dirs []string // searched in order
}

// path returns the file of a program, or only its name if there is none.
func (p *Programs) path(name string) string {
	names := []string{name}
	if name == "etcd" {
		names = append(names, "server") // go build names it after its package
	}
	for _, dir := range p.dirs {
		for _, name := range names {
			if file, err := exec.LookPath(filepath.Join(dir, name)); err == nil {
				return file
			}
		}
	}
	return name
}

// searchPath returns the value of PATH that finds the programs.
func (p *Programs) searchPath() string { return strings.Join(p.dirs, ":") }

// ProxyMode returns the newest mode that kube-proxy has without a feature gate.
func (p *Programs) ProxyMode() string {
	if p.Minor < 31 {
		return "iptables"
	}
	return "nftables"
}

// Build builds dnsguard's release and Helm from the repository at root, and returns them with
// the programs of [BuildKubernetes].
func Build(ctx context.Context, root string, progress io.Writer) (*Programs, error) {
	root, err := filepath.Abs(root)
	if err != nil {
		return nil, err
	}
	p, err := BuildKubernetes(ctx, root, progress)
	if err != nil {
		return nil, err
	}

	unlock, err := lockCache(root)
	if err != nil {
		return nil, err
	}
	defer unlock()

	release := filepath.Join(root, ReleaseDir)
	helpers := filepath.Join(root, ".cache", "e2e-deploy")
	deploy := filepath.Join(root, "deploy")
	for _, args := range [][]string{
		{"run", "-C", deploy, "./release", "-version", ReleaseVersion, "-out", release},
		{
			"build", "-C", deploy, "-buildvcs=false", "-ldflags", "-s -w", "-o", helpers + "/",
			"helm.sh/helm/v3/cmd/helm", "./testregistry",
		},
	} {
		if text, err := exec.CommandContext(ctx, "go", args...).CombinedOutput(); err != nil {
			return nil, fmt.Errorf("go %s: %w\n%s", strings.Join(args, " "), err, text)
		}
	}

	busyBox := filepath.Join(helpers, "busybox.tar")
	if err := writeBusyBoxImage(busyBox); err != nil {
		return nil, fmt.Errorf("build the sample workload's image: %w", err)
	}
	// KUBE_BIN may replace Helm, but not the plugin.
	p.dirs = slices.Concat([]string{release}, p.dirs, []string{helpers})
	p.Images = append(p.Images, filepath.Join(release, "dnsguard-image-"+runtime.GOARCH+".tar"), busyBox)
	return p, nil
}

// BuildKubernetes returns the programs pinned in e2e/tools of the repository at root. Building them
// takes minutes and is announced on progress. If the environment variable KUBE_BIN names a
// directory, Kubernetes and etcd come from there.
func BuildKubernetes(ctx context.Context, root string, progress io.Writer) (*Programs, error) {
	root, err := filepath.Abs(root)
	if err != nil {
		return nil, err
	}
	p := &Programs{}
	prebuilt := os.Getenv("KUBE_BIN")
	if prebuilt != "" {
		if err := checkPrebuilt(prebuilt); err != nil {
			return nil, err
		}
	}

	unlock, err := lockCache(root)
	if err != nil {
		return nil, err
	}
	defer unlock()
	tools, err := cachedTools(ctx, root, prebuilt == "", progress)
	if err != nil {
		return nil, err
	}
	if prebuilt != "" {
		// It comes first, because the cached tools may hold another version of Kubernetes.
		p.dirs = append(p.dirs, prebuilt)
	}
	p.dirs = append(p.dirs, tools)
	p.Images = []string{filepath.Join(tools, "pause.tar"), filepath.Join(tools, "coredns.tar")}

	version, err := exec.CommandContext(ctx, p.path("kubelet"), "--version").Output()
	if err == nil {
		_, err = fmt.Sscanf(string(version), "Kubernetes v1.%d", &p.Minor)
	}
	if err != nil {
		return nil, fmt.Errorf("%s --version printed %q: %w", p.path("kubelet"), version, err)
	}
	return p, nil
}

// checkPrebuilt checks the value of KUBE_BIN.
func checkPrebuilt(dir string) error {
	if !filepath.IsAbs(dir) { // go test changes the working directory
		return fmt.Errorf("KUBE_BIN=%s: use an absolute path", dir)
	}
	var missing []string
	for _, name := range kubernetesPrograms() {
		if _, err := exec.LookPath(filepath.Join(dir, name)); err != nil {
			missing = append(missing, name)
		}
	}
	if len(missing) > 0 {
		return fmt.Errorf("KUBE_BIN=%s lacks %s: install them as in CONTRIBUTING.md, or unset it",
			dir, strings.Join(missing, ", "))
	}
	return nil
}

// cachedTools returns the directory with the programs of e2e/tools, which is named after a
// digest of that module. A build without Kubernetes has a cache of its own, so that it never
// evicts a complete one.
func cachedTools(ctx context.Context, root string, kubernetes bool, progress io.Writer) (string, error) {
	tools := filepath.Join(root, "e2e", "tools")
	key, err := digest(tools)
	if err != nil {
		return "", err
	}
	dir := filepath.Join(root, ".cache", "e2e", key)
	if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
		return dir, err
	}
	packages := []string{"./coredns", "./kube-router", "./pause"}
	takes := "a few minutes"
	if kubernetes {
		packages = append(packages, "tool")
		takes = "about 14 minutes"
	} else {
		dir = filepath.Join(root, ".cache", "e2e-small", key)
		if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
			return dir, err
		}
	}

	_, err = fmt.Fprintf(progress, "building the cluster's programs into %s; this takes %s, once\n", dir, takes)
	if err != nil {
		return "", err
	}
	return dir, fillCache(ctx, tools, dir, packages)
}

// fillCache replaces earlier builds with dir, which appears only once all its programs and images
// exist.
func fillCache(ctx context.Context, tools, dir string, packages []string) error {
	if err := clean(filepath.Dir(dir)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	building := dir + ".building"
	if err := os.MkdirAll(building, 0o755); err != nil {
		return err
	}
	if err := buildTools(ctx, tools, building, packages); err != nil {
		return err
	}
	for _, name := range []string{"pause", "coredns"} {
		if err := writeProgramImage(filepath.Join(building, name)); err != nil {
			return err
		}
	}
	return os.Rename(building, dir)
}

// compilerFlags disables DWARF, which saves a seventh of the compile time. The standard
// library keeps its flags, to share the build cache.
func compilerFlags() []string { return []string{"-gcflags=all=-dwarf=false", "-gcflags=std="} }

// buildTools builds the programs of the tools module as static binaries.
func buildTools(ctx context.Context, tools, out string, packages []string) error {
	// Without these flags Kubernetes reports v0.0.0.
	const version = "k8s.io/component-base/version."
	minor := strings.Split(kubernetesVersion, ".")[1]
	ldflags := fmt.Sprintf("-s -w -X %[1]sgitVersion=%[2]s -X %[1]sgitMajor=1 -X %[1]sgitMinor=%[3]s",
		version, kubernetesVersion, minor)

	args := []string{"build", "-C", tools, "-mod=readonly", "-trimpath", "-buildvcs=false", "-o", out + "/"}
	args = append(args, compilerFlags()...)
	args = append(args, "-ldflags", ldflags)
	args = append(args, packages...)
	cmd := exec.CommandContext(ctx, "go", args...)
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

// lockCache keeps other processes from building at the same time.
func lockCache(root string) (unlock func(), err error) {
	path := filepath.Join(root, ".cache", "e2e", "lock")
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return nil, err
	}
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o644)
	if err != nil {
		return nil, err
	}
	if err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX); err != nil {
		return nil, errors.Join(fmt.Errorf("lock %s: %w", path, err), f.Close())
	}
	return func() { _ = f.Close() }, nil
}

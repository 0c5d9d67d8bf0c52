// Command release builds dnsguard and everything that installs it into dist/. It needs only
// Go, on any operating system:
//
//	go run -C deploy ./release
//
// For each architecture it writes the binary, an OCI image archive and a CycloneDX SBOM. It also
// writes install.yaml, observe.yaml, remove.yaml, the chart, this host's kubectl plugin and
// SHA256SUMS. With -plugins, as in "make release", it writes an archive and an SBOM for each
// platform of the plugin instead, and krew.yaml. With -push it pushes one image for all
// architectures and the chart, using the docker or podman login. The chart of the image
// REGISTRY/dnsguard goes to REGISTRY/charts/dnsguard. It prints both as NAME:TAG@DIGEST, image
// first.
//
// The output is reproducible, except for the timestamps in the chart archive.
package main

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
)

// devImage is the image of the manifest and the chart in the tree.
const devImage = "localhost/dnsguard:dev"

// releaseFile matches the names of the files in a release, their signatures, and the file that
// macOS adds to a directory.
var releaseFile = regexp.MustCompile(`^(` +
	`dnsguard-(linux-.*|image-.*|\d.*\.tgz)|` +
	`kubectl-dnsguard.*|` +
	`(install|observe|remove|krew)\.yaml|` +
	`SHA256SUMS|\.DS_Store` +
	`)(\.sigstore\.json)?$`)

func main() {
	var r release
	flag.StringVar(&r.version, "version", "dev",
		"the image's tag and the version that the binaries report, such as v0.1.0")
	flag.StringVar(&r.image, "image", "localhost/dnsguard", "the image's name, without a tag")
	flag.StringVar(&r.out, "out", filepath.Join("..", "dist"),
		"the `directory` to replace with the release, relative to deploy/")
	flag.StringVar(&r.repository, "repository", "https://github.com/dnsguard/dnsguard",
		"the `URL` of the GitHub repository that publishes the release")
	flag.Func("plugins", "package the plugin for these `platforms`, such as \"linux/amd64 darwin/arm64\"", r.addPlugins)
	arches := flag.String("arch", runtime.GOARCH, "the nodes' architectures: amd64, arm64 or amd64,arm64")
	verify := flag.Bool("verify", false, "build twice, and check that the binaries are the same")
	push := flag.Bool("push", false, "push the image, and the chart to charts/dnsguard beside it")
	flag.Usage = func() {
		fmt.Fprintln(os.Stderr, "usage: go run -C deploy ./release [FLAGS]")
		flag.PrintDefaults()
	}
	flag.Parse()
	if flag.NArg() != 0 {
		flag.Usage()
		os.Exit(2)
	}
	r.arches = strings.Split(*arches, ",")
	if err := r.run(context.Background(), *verify, *push); err != nil {
		fmt.Fprintln(os.Stderr, "release:", err)
		os.Exit(1)
	}
}

// release describes what to build, and where.
type release struct {
	version    string
	image      string // without a tag
	bin        string // the temporary directory for the binaries
	out        string // the directory for the release's files
	repository string // the URL under which they are published
	arches     []string
	plugins    []target          // none: only this host's, unpackaged
	licenses   map[string][]byte // see readLicenses

	// Set by write.
	images []mutate.IndexAddendum // one per architecture
	chart  packagedChart
}

// addPlugins parses the value of -plugins.
func (r *release) addPlugins(platforms string) error {
	for platform := range strings.FieldsSeq(platforms) {
		system, arch, ok := strings.Cut(platform, "/")
		if !ok {
			return fmt.Errorf("%q is not OS/ARCH", platform)
		}
		r.plugins = append(r.plugins, pluginTarget(system, arch))
	}
	return nil
}

// taggedImage returns the image's name with the version as its tag.
func (r *release) taggedImage() string { return r.image + ":" + r.version }

func (r *release) run(ctx context.Context, verify, push bool) error {
	if err := r.check(push); err != nil {
		return err
	}

	scratch, err := os.MkdirTemp("", "dnsguard-release")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(scratch) }()
	r.bin = filepath.Join(scratch, "bin")
	if err := r.build(ctx, "..", r.bin); err != nil {
		return err
	}
	if verify {
		if err := r.verify(ctx, "..", filepath.Join(scratch, "copy")); err != nil {
			return fmt.Errorf("-verify: %w", err)
		}
	}

	r.licenses, err = readLicenses(ctx, "..")
	if err != nil {
		return err
	}
	if err := r.write(); err != nil {
		return err
	}
	out, err := filepath.Abs(r.out)
	if err != nil {
		return err
	}
	fmt.Fprintf(os.Stderr, "wrote %s, for the image %s (%s)\n", out, r.taggedImage(), strings.Join(r.arches, ", "))
	if push {
		return r.push(os.Stdout)
	}
	return nil
}

// check rejects bad flags before the build, which takes minutes the first time.
func (r *release) check(push bool) error {
	if _, err := os.Stat("daemonset.yaml"); err != nil {
		return errors.New(`not in deploy/: run "go run -C deploy ./release" from the repository's root`)
	}
	if _, err := name.NewTag(r.taggedImage()); err != nil {
		return fmt.Errorf("-image, -version: %w", err)
	}
	if push && r.image+":dev" == devImage {
		return errors.New("-push needs -image REGISTRY/dnsguard")
	}
	for _, arch := range r.arches {
		if arch != "amd64" && arch != "arm64" {
			return fmt.Errorf("-arch: %q is not supported: use amd64, arm64 or amd64,arm64", arch)
		}
	}
	if strings.HasPrefix(r.version, "v") && !isRelease(r.version) {
		return fmt.Errorf("-version: %s cannot be the chart's version: use one such as v0.1.0, or no leading v",
			r.version)
	}
	files, _ := os.ReadDir(r.out) // write reports a directory that cannot be used
	for _, f := range files {
		if f.IsDir() || !releaseFile.MatchString(f.Name()) {
			return fmt.Errorf("-out: %s would be replaced, but %s is not part of a release: "+
				"move it, or choose another directory", r.out, f.Name())
		}
	}
	return nil
}

// write replaces the output directory with the release's files.
func (r *release) write() error {
	if err := os.RemoveAll(r.out); err != nil {
		return err
	}
	if err := os.MkdirAll(r.out, 0o755); err != nil {
		return err
	}
	for _, arch := range r.arches {
		if err := r.writeArchitecture(arch); err != nil {
			return fmt.Errorf("%s: %w", arch, err)
		}
	}
	manifests := map[string]string{
		"install.yaml": "daemonset.yaml",
		"observe.yaml": "daemonset.yaml",
		"remove.yaml":  "remove.yaml",
	}
	for to, from := range manifests {
		if err := r.writeManifest(from, to); err != nil {
			return fmt.Errorf("%s: %w", from, err)
		}
	}
	if err := r.writeChart(); err != nil {
		return fmt.Errorf("chart: %w", err)
	}
	if err := r.writePlugin(); err != nil {
		return fmt.Errorf("plugin: %w", err)
	}
	return r.writeSums()
}

// writeArchitecture writes the daemon's binary, SBOM and image archive for one architecture.
func (r *release) writeArchitecture(arch string) error {
	binary, err := os.ReadFile(filepath.Join(r.bin, "dnsguard-linux-"+arch))
	if err != nil {
		return err
	}
	file := filepath.Join(r.out, "dnsguard-linux-"+arch)
	if err := os.WriteFile(file, binary, 0o755); err != nil {
		return err
	}
	bom, err := modules(binary, r.version)
	if err != nil {
		return err
	}
	if err := os.WriteFile(file+".cdx.json", bom, 0o644); err != nil {
		return err
	}
	img, err := newImage(arch, binary, r.licenses, r.labels())
	if err != nil {
		return err
	}
	platform := &v1.Platform{OS: "linux", Architecture: arch}
	r.images = append(r.images, mutate.IndexAddendum{Add: img, Descriptor: v1.Descriptor{Platform: platform}})
	return writeArchive(filepath.Join(r.out, "dnsguard-image-"+arch+".tar"), r.taggedImage(), img)
}

// writeManifest copies a manifest, with the release's image.
func (r *release) writeManifest(from, to string) error {
	text, err := os.ReadFile(from)
	if err != nil {
		return err
	}
	image := regexp.MustCompile("image: " + devImage + ".*")
	if !image.Match(text) {
		return fmt.Errorf("it does not name %s", devImage)
	}
	text = image.ReplaceAllLiteral(text, []byte("image: "+r.taggedImage()))

	// Drop the comment on building one's own image.
	text = regexp.MustCompile(`(?s)# No image is published.*?#\n(# See )`).ReplaceAll(text, []byte("$1"))
	if to == "observe.yaml" { // flags instead of the ConfigMap, so that applying install.yaml later rolls the pods
		const args = "--config=/etc/dnsguard/config.yaml"
		text = bytes.Replace(text, []byte(args+"]"), []byte(args+`, --intercept.mode=observe, --listen=]`), 1)
	}
	return os.WriteFile(filepath.Join(r.out, to), text, 0o644)
}

// writeSums lists every file as sha256sum does.
func (r *release) writeSums() error {
	files, err := os.ReadDir(r.out)
	if err != nil {
		return err
	}
	var out bytes.Buffer
	for _, f := range files {
		data, err := os.ReadFile(filepath.Join(r.out, f.Name()))
		if err != nil {
			return err
		}
		fmt.Fprintf(&out, "%x  %s\n", sha256.Sum256(data), f.Name())
	}
	return os.WriteFile(filepath.Join(r.out, "SHA256SUMS"), out.Bytes(), 0o644)
}

// Command release builds the release artifacts from the binaries of scripts/dist.sh;
// "make release" runs it. It needs no container engine, and its output is reproducible
// except for the timestamps in the chart archive.
//
// For each architecture it writes the binary, an OCI image archive and a CycloneDX
// SBOM, and for each platform of the kubectl plugin an archive and an SBOM. It also writes
// install.yaml, observe.yaml, remove.yaml, the chart, krew.yaml and SHA256SUMS. With -push it pushes a
// multi-architecture image, using the docker or podman login, and prints its digest.
package main

import (
	"bytes"
	"crypto/sha256"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/types"
	"helm.sh/helm/v3/pkg/chart/loader"
	"helm.sh/helm/v3/pkg/chartutil"
)

// devImage is the image of the manifest and the chart in the tree.
const devImage = "localhost/dnsguard:dev"

func main() {
	version := flag.String("version", "dev", "the release's version, such as v0.1.0")
	image := flag.String("image", "localhost/dnsguard", "the image's name, without a tag")
	arches := flag.String("arch", "amd64,arm64", "the architectures, separated by commas")
	plugins := flag.String("plugins", runtime.GOOS+"/"+runtime.GOARCH, "the plugin's platforms, separated by spaces")
	repository := flag.String("repository", "https://github.com/dnsguard/dnsguard", "the `URL` of the GitHub repository that publishes the release")
	push := flag.Bool("push", false, "push the image")
	flag.Usage = func() {
		fmt.Fprintln(os.Stderr, "usage: release [FLAGS] BINARIES DIRECTORY")
		flag.PrintDefaults()
	}
	flag.Parse()
	if flag.NArg() != 2 {
		flag.Usage()
		os.Exit(2)
	}
	r := release{
		version: *version, image: *image, repository: *repository, bin: flag.Arg(0), out: flag.Arg(1),
		arches: strings.Split(*arches, ","), plugins: strings.Fields(*plugins),
	}
	err := r.write()
	if err == nil && *push {
		err = r.push()
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "release:", err)
		os.Exit(1)
	}
}

type release struct {
	version, image, bin, out string
	repository               string
	arches                   []string
	plugins                  []string               // OS/ARCH
	images                   []mutate.IndexAddendum // one per architecture
}

func (r *release) write() error {
	if _, err := name.NewTag(r.image + ":" + r.version); err != nil {
		return fmt.Errorf("-image, -version: %w", err)
	}
	if err := os.RemoveAll(r.out); err != nil {
		return err
	}
	if err := os.MkdirAll(r.out, 0o755); err != nil {
		return err
	}
	for _, arch := range r.arches {
		if err := r.architecture(arch); err != nil {
			return fmt.Errorf("%s: %w", arch, err)
		}
	}
	for to, from := range map[string]string{"install.yaml": "daemonset.yaml", "observe.yaml": "daemonset.yaml", "remove.yaml": "remove.yaml"} {
		if err := r.manifest(from, to); err != nil {
			return fmt.Errorf("%s: %w", from, err)
		}
	}
	if err := r.chart(); err != nil {
		return fmt.Errorf("chart: %w", err)
	}
	if err := r.plugin(); err != nil {
		return fmt.Errorf("plugin: %w", err)
	}
	return r.sums()
}

func (r *release) architecture(arch string) error {
	binary, err := os.ReadFile(filepath.Join(r.bin, "dnsguard-linux-"+arch))
	if err != nil {
		return fmt.Errorf("%w: run make dist first", err)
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
	img, err := newImage(arch, binary)
	if err != nil {
		return err
	}
	platform := &v1.Platform{OS: "linux", Architecture: arch}
	r.images = append(r.images, mutate.IndexAddendum{Add: img, Descriptor: v1.Descriptor{Platform: platform}})
	return writeArchive(filepath.Join(r.out, "dnsguard-image-"+arch+".tar"), r.image+":"+r.version, img)
}

// push writes one image for all architectures to the registry.
func (r *release) push() error {
	ref, err := name.ParseReference(r.image + ":" + r.version)
	if err != nil {
		return err
	}
	index := mutate.IndexMediaType(mutate.AppendManifests(empty.Index, r.images...), types.OCIImageIndex)
	if err := remote.WriteIndex(ref, index, remote.WithAuthFromKeychain(authn.DefaultKeychain)); err != nil {
		return err
	}
	digest, err := index.Digest()
	if err != nil {
		return err
	}
	fmt.Println(digest)
	return nil
}

// manifest copies a manifest, with the release's image.
func (r *release) manifest(from, to string) error {
	text, err := os.ReadFile(from)
	if err != nil {
		return err
	}
	image := regexp.MustCompile("image: " + devImage + ".*")
	if !image.Match(text) {
		return fmt.Errorf("it does not name %s", devImage)
	}
	text = image.ReplaceAllLiteral(text, []byte("image: "+r.image+":"+r.version))
	if to == "observe.yaml" { // flags instead of the ConfigMap, so that applying install.yaml later rolls the pods
		const args = "--config=/etc/dnsguard/config.yaml"
		text = bytes.Replace(text, []byte(args+"]"), []byte(args+`, --intercept.mode=observe, --listen=]`), 1)
	}
	return os.WriteFile(filepath.Join(r.out, to), text, 0o644)
}

// chart packages the chart with the release's version, minus the "v" prefix.
func (r *release) chart() error {
	c, err := loader.LoadDir(filepath.Join("helm", "dnsguard"))
	if err != nil {
		return err
	}
	c.Metadata.AppVersion = r.version
	if v, ok := strings.CutPrefix(r.version, "v"); ok {
		c.Metadata.Version = v
	}
	for _, f := range c.Raw {
		if f.Name == chartutil.ValuesfileName {
			f.Data = bytes.Replace(f.Data, []byte("repository: localhost/dnsguard"), []byte("repository: "+r.image), 1)
		}
	}
	c.Values["image"].(map[string]any)["repository"] = r.image
	_, err = chartutil.Save(c, r.out)
	return err
}

// sums lists every file as sha256sum does.
func (r *release) sums() error {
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

package main

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/registry"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	helmchart "helm.sh/helm/v3/pkg/chart"
	"helm.sh/helm/v3/pkg/chart/loader"
	helmregistry "helm.sh/helm/v3/pkg/registry"
	"sigs.k8s.io/yaml"

	"github.com/dnsguard/dnsguard/deploy"
)

// TestRelease checks that a release is complete, refers to its own image, and pushes
// the right binary for each architecture.
func TestRelease(t *testing.T) {
	t.Chdir("..") // as the command runs
	var rateLimited atomic.Bool
	store := registry.New(registry.Logger(log.New(io.Discard, "", 0)))
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		if rateLimited.Load() && req.Method == http.MethodGet && strings.Contains(req.URL.Path, "/manifests/") {
			w.WriteHeader(http.StatusTooManyRequests)
			return
		}
		store.ServeHTTP(w, req)
	}))
	defer server.Close()
	host := strings.TrimPrefix(server.URL, "http://")

	tool, err := exec.LookPath("gofmt") // a small Go binary
	if err != nil {
		t.Fatal(err)
	}
	program, err := os.ReadFile(tool)
	if err != nil {
		t.Fatal(err)
	}
	bin, out := t.TempDir(), filepath.Join(t.TempDir(), "dist")
	for _, arch := range []string{"amd64", "arm64"} {
		if err := os.WriteFile(filepath.Join(bin, "dnsguard-linux-"+arch), slices.Concat(program, []byte(arch)), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for _, platform := range []string{"darwin-arm64", "windows-amd64"} {
		if err := os.WriteFile(filepath.Join(bin, "kubectl-dnsguard-"+platform), slices.Concat(program, []byte(platform)), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	r := release{
		version: "v1.2.3", image: host + "/dnsguard", repository: "https://example.com/r", bin: bin, out: out,
		arches: []string{"amd64", "arm64"}, plugins: []target{{"kubectl-dnsguard", "darwin", "arm64"}, {"kubectl-dnsguard", "windows", "amd64"}},
		licenses: map[string][]byte{"licenses/example.com/m/LICENSE": []byte("the text")},
	}
	if err := r.write(); err != nil {
		t.Fatal(err)
	}
	if err := r.check(true); err != nil {
		t.Errorf("the release cannot be replaced: %v", err)
	}
	var pushed strings.Builder
	if err := r.push(&pushed); err != nil {
		t.Fatal(err)
	}

	dev := r
	dev.version = "dev"
	if err := dev.push(io.Discard); err == nil || !strings.Contains(err.Error(), "install dev instead of v1.2.3") {
		t.Errorf("a development build may replace a released chart: %v", err)
	}
	rateLimited.Store(true)
	if err := dev.push(io.Discard); err == nil || !strings.Contains(err.Error(), "is a release") {
		t.Errorf("a development build may replace a chart that cannot be read: %v", err)
	}
	rateLimited.Store(false)

	read := func(file string) []byte {
		t.Helper()
		data, err := os.ReadFile(filepath.Join(out, file))
		if err != nil {
			t.Fatal(err)
		}
		return data
	}
	sums := string(read("SHA256SUMS"))
	for _, file := range []string{
		"dnsguard-linux-amd64", "dnsguard-linux-arm64", "dnsguard-linux-amd64.cdx.json", "dnsguard-linux-arm64.cdx.json",
		"dnsguard-image-amd64.tar", "dnsguard-image-arm64.tar", "dnsguard-1.2.3.tgz", "install.yaml", "remove.yaml",
		"krew.yaml", "kubectl-dnsguard-darwin-arm64.tar.gz", "kubectl-dnsguard-windows-amd64.cdx.json",
	} {
		if line := fmt.Sprintf("%x  %s\n", sha256.Sum256(read(file)), file); !strings.Contains(sums, line) {
			t.Errorf("SHA256SUMS lacks %s", line)
		}
	}

	checkPlugin(t, read, program)
	checkPushed(t, host, pushed.String(), read("dnsguard-1.2.3.tgz"))

	image := "image: " + host + "/dnsguard:v1.2.3\n"
	for _, file := range []string{"install.yaml", "observe.yaml", "remove.yaml"} {
		if text := string(read(file)); !strings.Contains(text, image) || strings.Contains(text, devImage) {
			t.Errorf("%s lacks %s", file, image)
		}
	}
	if bytes.Contains(read("install.yaml"), []byte("ErrImagePull")) {
		t.Error("install.yaml says that its image is missing")
	}
	if !bytes.Contains(read("observe.yaml"), []byte("--intercept.mode=observe")) {
		t.Error("observe.yaml turns the cache on")
	}
	chart, err := loader.LoadFile(filepath.Join(out, "dnsguard-1.2.3.tgz"))
	if err != nil {
		t.Fatal(err)
	}
	command := "oci://" + host + "/charts/dnsguard --version 1.2.3"
	hasCommand := func(f *helmchart.File) bool { return bytes.Contains(f.Data, []byte(command)) }
	if !slices.ContainsFunc(chart.Files, hasCommand) {
		t.Errorf("the chart has no README with %q", command)
	}
	rendered, err := deploy.Chart(chart, "kube-system", "{}")
	if err != nil {
		t.Fatal(err)
	}
	if !strings.Contains(strings.ReplaceAll(string(rendered), `"`, ""), image) {
		t.Errorf("the chart does not render %s", image)
	}
	var bom struct{ Components []struct{ Name string } }
	if err := json.Unmarshal(read("dnsguard-linux-amd64.cdx.json"), &bom); err != nil || len(bom.Components) == 0 || bom.Components[0].Name != "std" {
		t.Errorf("modules %v, %v", bom.Components, err)
	}

	for _, arch := range []string{"amd64", "arm64"} {
		ref, err := name.ParseReference(host + "/dnsguard:v1.2.3")
		if err != nil {
			t.Fatal(err)
		}
		img, err := remote.Image(ref, remote.WithPlatform(v1.Platform{OS: "linux", Architecture: arch}))
		if err != nil {
			t.Fatal(err)
		}
		if config, err := img.ConfigFile(); err != nil || config.Config.Labels[sourceLabel] != r.repository {
			t.Errorf("%s: the image does not name its source: %+v, %v", arch, config, err)
		}
		layers, err := img.Layers()
		if err != nil || len(layers) != 1 {
			t.Fatalf("%d layers, %v", len(layers), err)
		}
		content, err := layers[0].Uncompressed()
		if err != nil {
			t.Fatal(err)
		}
		files := tar.NewReader(content)
		got := map[string][]byte{}
		for h, err := files.Next(); err == nil; h, err = files.Next() {
			got[h.Name], _ = io.ReadAll(files)
		}
		if text := got["licenses/example.com/m/LICENSE"]; string(text) != "the text" {
			t.Errorf("%s: the image has the licence %q", arch, text)
		}
		if !bytes.Equal(got["usr/bin/dnsguard"], slices.Concat(program, []byte(arch))) {
			t.Errorf("%s: the image holds another program", arch)
		}
	}
}

// checkPushed checks that Helm can pull the chart, and that the printed digests, which the release
// workflow signs, are those of the tags.
func checkPushed(t *testing.T, host, printed string, archive []byte) {
	t.Helper()
	client, err := helmregistry.NewClient(helmregistry.ClientOptPlainHTTP())
	if err != nil {
		t.Fatal(err)
	}
	chart, err := client.Pull(host + "/charts/dnsguard:1.2.3")
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(chart.Chart.Data, archive) || chart.Chart.Meta.AppVersion != "v1.2.3" {
		t.Errorf("the registry has another chart: %+v", chart.Chart.Meta)
	}

	tag, err := name.NewTag(host + "/dnsguard:v1.2.3")
	if err != nil {
		t.Fatal(err)
	}
	image, err := remote.Head(tag)
	if err != nil {
		t.Fatal(err)
	}
	want := fmt.Sprintf("%v@%v\n%s@%s\n", tag, image.Digest, chart.Ref, chart.Manifest.Digest)
	if printed != want {
		t.Errorf("printed:\n%swant:\n%s", printed, want)
	}
}

func TestIsRelease(t *testing.T) {
	for version, want := range map[string]bool{"v0.2.0": true, "0.2.0": true, "v1.0.0-rc.1": true, "dev": false, "1234567": false} {
		if got := isRelease(version); got != want {
			t.Errorf("isRelease(%q) = %v, want %v", version, got, want)
		}
	}
}

func TestCheck(t *testing.T) {
	t.Chdir("..")
	holding := func(files ...string) string {
		dir := t.TempDir()
		for _, file := range files {
			if err := os.WriteFile(filepath.Join(dir, file), nil, 0o600); err != nil {
				t.Fatal(err)
			}
		}
		return dir
	}
	for _, c := range []struct {
		version, image, arch, out, want string
	}{
		{"dev", "example.com/dnsguard", "arm64", holding(), "<nil>"},
		{"v0.1.0", "example.com/dnsguard", "arm64", holding("dnsguard-linux-arm64"), "<nil>"}, // an interrupted run
		{"dev", "localhost/dnsguard", "arm64", holding(), "-push needs -image"},
		{"dev", "example.com/DNS guard", "arm64", holding(), "-image, -version: "},
		{"vtest", "example.com/dnsguard", "arm64", holding(), "-version: vtest cannot be the chart's version"},
		{"v0.1", "example.com/dnsguard", "arm64", holding(), "-version: v0.1 cannot be the chart's version"},
		{"dev", "example.com/dnsguard", "x86_64", holding(), `-arch: "x86_64" is not supported`},
		{"dev", "example.com/dnsguard", "arm64", "helm", "-out: helm would be replaced, but dnsguard is not part"},
		{"dev", "example.com/dnsguard", "arm64", holding("SHA256SUMS", "debian.iso"), "-out: "},
		{"dev", "example.com/dnsguard", "arm64", holding("dnsguard-values.yaml"), "-out: "},
	} {
		r := release{version: c.version, image: c.image, arches: []string{c.arch}, out: c.out}
		if got := fmt.Sprint(r.check(true)); !strings.HasPrefix(got, c.want) {
			t.Errorf("%+v: got %s", c, got)
		}
	}
}

// checkPlugin follows the krew manifest as krew does: to an archive with the right checksum, and to
// the platform's executable in it.
func checkPlugin(t *testing.T, read func(file string) []byte, program []byte) {
	t.Helper()
	var manifest struct {
		Spec struct {
			Version   string
			Platforms []struct {
				Selector         struct{ MatchLabels struct{ OS, Arch string } }
				URI, SHA256, Bin string
			}
		}
	}
	err := yaml.Unmarshal(read("krew.yaml"), &manifest)
	if err != nil || manifest.Spec.Version != "v1.2.3" || len(manifest.Spec.Platforms) != 2 {
		t.Fatalf("krew.yaml: %+v, %v", manifest, err)
	}
	for _, p := range manifest.Spec.Platforms {
		on := p.Selector.MatchLabels
		archive := read(strings.TrimPrefix(p.URI, "https://example.com/r/releases/download/v1.2.3/"))
		sum := fmt.Sprintf("%x", sha256.Sum256(archive))
		if p.SHA256 != sum || strings.HasSuffix(p.Bin, ".exe") != (on.OS == "windows") {
			t.Errorf("wrong checksum or name: %+v", p)
		}
		content, err := gzip.NewReader(bytes.NewReader(archive))
		if err != nil {
			t.Fatal(err)
		}
		var names []string
		files := tar.NewReader(content)
		for h, err := files.Next(); err == nil; h, err = files.Next() {
			names = append(names, h.Name)
			data, _ := io.ReadAll(files)
			executable := h.Mode&0o111 != 0
			want := slices.Concat(program, []byte(on.OS+"-"+on.Arch))
			if h.Name == p.Bin && (!executable || !bytes.Equal(data, want)) {
				t.Errorf("%s holds another program, or it is not executable", p.URI)
			}
		}
		if !slices.Equal(names, []string{p.Bin, "LICENSE"}) {
			t.Errorf("%s holds %q", p.URI, names)
		}
	}
}

package main

import (
	"archive/tar"
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/registry"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"helm.sh/helm/v3/pkg/chart/loader"

	"github.com/dnsguard/dnsguard/deploy"
)

// TestRelease checks that a release is complete, refers to its own image, and pushes
// the right binary for each architecture.
func TestRelease(t *testing.T) {
	t.Chdir("..") // as the command runs
	server := httptest.NewServer(registry.New(registry.Logger(log.New(io.Discard, "", 0))))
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
	r := release{version: "v1.2.3", image: host + "/dnsguard", arches: []string{"amd64", "arm64"}, bin: bin, out: out}
	if err := r.write(); err != nil {
		t.Fatal(err)
	}
	if err := r.push(); err != nil {
		t.Fatal(err)
	}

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
	} {
		if line := fmt.Sprintf("%x  %s\n", sha256.Sum256(read(file)), file); !strings.Contains(sums, line) {
			t.Errorf("SHA256SUMS lacks %s", line)
		}
	}

	image := "image: " + host + "/dnsguard:v1.2.3\n"
	for _, file := range []string{"install.yaml", "remove.yaml"} {
		if text := string(read(file)); !strings.Contains(text, image) || strings.Contains(text, devImage) {
			t.Errorf("%s lacks %s", file, image)
		}
	}
	chart, err := loader.LoadFile(filepath.Join(out, "dnsguard-1.2.3.tgz"))
	if err != nil {
		t.Fatal(err)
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
		layers, err := img.Layers()
		if err != nil || len(layers) != 1 {
			t.Fatalf("%d layers, %v", len(layers), err)
		}
		content, err := layers[0].Uncompressed()
		if err != nil {
			t.Fatal(err)
		}
		files := tar.NewReader(content)
		var got []byte
		for h, err := files.Next(); err == nil; h, err = files.Next() {
			if h.Name == "usr/bin/dnsguard" {
				got, _ = io.ReadAll(files)
			}
		}
		if !bytes.Equal(got, slices.Concat(program, []byte(arch))) {
			t.Errorf("%s: the image holds another program", arch)
		}
	}
}

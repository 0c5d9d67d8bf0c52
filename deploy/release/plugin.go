package main

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"
)

// The krew manifest: https://krew.sigs.k8s.io/docs/developer-guide/plugin-manifest/
const (
	krewHeader = `apiVersion: krew.googlecontainertools.github.com/v1alpha2
kind: Plugin
metadata:
  name: dnsguard
spec:
  version: %q
  homepage: %q
  shortDescription: Diagnose DNS in clusters that run dnsguard
  description: |
    Shows the state of DNS by node and by workload, streams responses, traces
    lookups, flushes caches, and plans the replacement of NodeLocal DNSCache.
  caveats: |
    All commands except migrate need dnsguard in the cluster, and permission
    to exec into its pods.
  platforms:
`
	krewPlatform = `  - selector:
      matchLabels: {os: %s, arch: %s}
    uri: %q
    sha256: "%x"
    bin: %s
`
)

// writePlugin writes an archive and an SBOM for each platform, and the krew manifest that lists
// them. Without platforms it writes this host's executable.
func (r *release) writePlugin() error {
	if len(r.plugins) == 0 {
		binary, err := os.ReadFile(filepath.Join(r.bin, hostPlugin().String()))
		if err != nil {
			return err
		}
		return os.WriteFile(filepath.Join(r.out, hostPlugin().executable()), binary, 0o755)
	}

	license, err := os.ReadFile(filepath.Join("..", "LICENSE"))
	if err != nil {
		return err
	}
	manifest := fmt.Appendf(nil, krewHeader, r.version, r.repository)
	for _, platform := range r.plugins {
		name := platform.String()
		program := platform.executable()
		binary, err := os.ReadFile(filepath.Join(r.bin, name))
		if err != nil {
			return err
		}
		bom, err := modules(binary, r.version)
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		archive, err := compressedTar(
			member{name: program, mode: 0o755, data: binary},
			member{name: "LICENSE", mode: 0o644, data: license},
		)
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		if err := errors.Join(r.writeFile(name+".tar.gz", archive), r.writeFile(name+".cdx.json", bom)); err != nil {
			return err
		}

		uri := r.repository + "/releases/download/" + r.version + "/" + name + ".tar.gz"
		sum := sha256.Sum256(archive)
		manifest = fmt.Appendf(manifest, krewPlatform, platform.system, platform.arch, uri, sum, program)
	}
	return r.writeFile("krew.yaml", manifest)
}

func (r *release) writeFile(name string, data []byte) error {
	return os.WriteFile(filepath.Join(r.out, name), data, 0o644)
}

// member is a file in an archive.
type member struct {
	name string
	mode int64
	data []byte
}

// compressedTar returns an archive without owners or times, so that it is reproducible.
func compressedTar(members ...member) ([]byte, error) {
	var out bytes.Buffer
	compressed := gzip.NewWriter(&out)
	archive := tar.NewWriter(compressed)
	for _, m := range members {
		if err := archive.WriteHeader(&tar.Header{Name: m.name, Mode: m.mode, Size: int64(len(m.data))}); err != nil {
			return nil, err
		}
		if _, err := archive.Write(m.data); err != nil {
			return nil, err
		}
	}
	err := errors.Join(archive.Close(), compressed.Close())
	return out.Bytes(), err
}

package main

import (
	"archive/tar"
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"math"
	"os"
	"path"
	"slices"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/google/go-containerregistry/pkg/v1/types"
)

// user is the conventional ID of "nonroot" in distroless images.
const user = 65532

// sourceLabel links an image or a chart to its repository.
const sourceLabel = "org.opencontainers.image.source"

// labels returns the image's labels: https://specs.opencontainers.org/image-spec/annotations/.
func (r *release) labels() map[string]string {
	return map[string]string{
		sourceLabel:                         r.repository,
		"org.opencontainers.image.version":  r.version,
		"org.opencontainers.image.licenses": "Apache-2.0 AND (GPL-2.0-only OR MIT)", // the latter for datapath/bpf
	}
}

// fileCapabilities returns the attribute security.capability for the binary: struct vfs_cap_data,
// revision 2, without the effective bit. See docs/design/deployment.md.
func fileCapabilities() string {
	// From linux/capability.h. Package unix has these only when it is built for Linux.
	const (
		revision2 = 0x02000000

		netBindService = 10
		netAdmin       = 12
		netRaw         = 13
		sysResource    = 24
		perfmon        = 38
		bpf            = 39
	)
	const permitted = 1<<netBindService | 1<<netAdmin | 1<<netRaw | 1<<sysResource | 1<<perfmon | 1<<bpf

	// After the revision come the low halves of the permitted and inheritable sets, then the high
	// halves.
	var data []byte
	for _, word := range []uint32{revision2, permitted & math.MaxUint32, 0, permitted >> 32, 0} {
		data = binary.LittleEndian.AppendUint32(data, word)
	}
	return string(data)
}

// newLayer returns a layer that contains only the binary, the directory of its socket and the
// licence texts, which are given by their path.
func newLayer(program []byte, licenses map[string][]byte) (v1.Layer, error) {
	const programPath = "usr/bin/dnsguard"
	headers := map[string]tar.Header{
		"run/dnsguard/": {Typeflag: tar.TypeDir, Mode: 0o755, Uid: user, Gid: user},
		programPath: {
			Typeflag:   tar.TypeReg,
			Mode:       0o755,
			PAXRecords: map[string]string{"SCHILY.xattr.security.capability": fileCapabilities()},
		},
	}
	contents := map[string][]byte{programPath: program}
	for name, text := range licenses {
		headers[name] = tar.Header{Typeflag: tar.TypeReg, Mode: 0o644}
		contents[name] = text
	}
	for _, name := range slices.Collect(maps.Keys(headers)) {
		for dir := path.Dir(path.Clean(name)); dir != "."; dir = path.Dir(dir) {
			headers[dir+"/"] = tar.Header{Typeflag: tar.TypeDir, Mode: 0o755}
		}
	}

	var files bytes.Buffer
	w := tar.NewWriter(&files)
	for _, name := range slices.Sorted(maps.Keys(headers)) { // a directory precedes its files
		h := headers[name]
		h.Name = name
		h.Size = int64(len(contents[name]))
		if err := w.WriteHeader(&h); err != nil {
			return nil, err
		}
		if _, err := w.Write(contents[name]); err != nil {
			return nil, err
		}
	}
	if err := w.Close(); err != nil {
		return nil, err
	}
	open := func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(files.Bytes())), nil }
	return tarball.LayerFromOpener(open, tarball.WithMediaType(types.OCILayer))
}

// newImage returns an image that runs the binary as an unprivileged user.
func newImage(arch string, program []byte, licenses map[string][]byte, labels map[string]string) (v1.Image, error) {
	layer, err := newLayer(program, licenses)
	if err != nil {
		return nil, err
	}
	base := mutate.ConfigMediaType(mutate.MediaType(empty.Image, types.OCIManifestSchema1), types.OCIConfigJSON)
	img, err := mutate.AppendLayers(base, layer)
	if err != nil {
		return nil, err
	}

	config, err := img.ConfigFile()
	if err != nil {
		return nil, err
	}
	config = config.DeepCopy()
	config.OS = "linux"
	config.Architecture = arch
	config.Config = v1.Config{
		Entrypoint: []string{"dnsguard"},
		Env:        []string{"PATH=/usr/bin"},
		User:       fmt.Sprintf("%d:%d", user, user),
		Labels:     labels,
	}
	return mutate.ConfigFile(img, config)
}

// writeArchive packs an OCI layout. The annotations are where containerd, podman and
// kind look for the image's name.
func writeArchive(file, name string, img v1.Image) error {
	dir, err := os.MkdirTemp("", "image")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	l, err := layout.Write(dir, empty.Index)
	if err != nil {
		return err
	}
	annotations := layout.WithAnnotations(map[string]string{
		"io.containerd.image.name":          name,
		"org.opencontainers.image.ref.name": name,
	})
	if err := l.AppendImage(img, annotations); err != nil {
		return err
	}
	return writeTar(file, os.DirFS(dir))
}

// writeTar archives the files in root without owners or times, so that the result is reproducible.
func writeTar(file string, root fs.FS) error {
	out, err := os.Create(file)
	if err != nil {
		return err
	}
	defer func() { _ = out.Close() }() // the success path checks Close below
	w := tar.NewWriter(out)
	err = fs.WalkDir(root, ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		data, err := fs.ReadFile(root, name)
		if err != nil {
			return err
		}
		header := &tar.Header{Name: name, Typeflag: tar.TypeReg, Mode: 0o644, Size: int64(len(data))}
		if err := w.WriteHeader(header); err != nil {
			return err
		}
		_, err = w.Write(data)
		return err
	})
	if err != nil {
		return err
	}
	if err := w.Close(); err != nil {
		return err
	}
	return out.Close()
}

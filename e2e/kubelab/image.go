//go:build linux

package kubelab

import (
	"archive/tar"
	"bytes"
	"crypto/sha256"
	"debug/elf"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
)

// busyBoxImage is the image of deploy/sample.yaml.
const busyBoxImage = "docker.io/library/busybox:1.37.0-glibc"

// writeProgramImage writes PROGRAM.tar, an image named localhost/PROGRAM that contains one
// static binary.
func writeProgramImage(program string) error {
	data, err := os.ReadFile(program)
	if err != nil {
		return err
	}
	name := filepath.Base(program)
	return writeImage(program+".tar", "localhost/"+name+":latest", file{name: name, data: data})
}

// writeBusyBoxImage writes a substitute for busyBoxImage, which nodes cannot pull, from the
// host's BusyBox. Debian's static build also uses glibc, and its shell finds applets without links.
func writeBusyBoxImage(path string) error {
	const hint = "install the Debian package busybox-static"
	data, err := os.ReadFile("/bin/busybox")
	if err != nil {
		return fmt.Errorf("%w: %s", err, hint)
	}
	program, err := elf.NewFile(bytes.NewReader(data))
	if err != nil || program.Section(".interp") != nil {
		return errors.New("/bin/busybox is not a static binary: " + hint)
	}
	return writeImage(path, busyBoxImage, file{name: "bin/sh", data: data}, file{name: "bin/httpd", data: data})
}

// writeImage writes an image in the format of "docker save". The first file is its entrypoint.
func writeImage(path, name string, files ...file) error {
	layer, err := archive(files...)
	if err != nil {
		return err
	}
	layerID := fmt.Sprintf("sha256:%x", sha256.Sum256(layer))
	config, err := json.Marshal(map[string]any{
		"architecture": runtime.GOARCH,
		"os":           "linux",
		"config":       map[string]any{"Entrypoint": []string{"/" + files[0].name}},
		"rootfs":       map[string]any{"type": "layers", "diff_ids": []string{layerID}},
	})
	if err != nil {
		return err
	}
	manifest, err := json.Marshal([]map[string]any{{
		"Config":   "config.json",
		"RepoTags": []string{name},
		"Layers":   []string{"layer.tar"},
	}})
	if err != nil {
		return err
	}
	image, err := archive(
		file{name: "manifest.json", data: manifest},
		file{name: "config.json", data: config},
		file{name: "layer.tar", data: layer},
	)
	if err != nil {
		return err
	}
	return os.WriteFile(path, image, 0o644)
}

type file struct {
	name string
	data []byte
}

func archive(files ...file) ([]byte, error) {
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	for _, f := range files {
		if err := w.WriteHeader(&tar.Header{Name: f.name, Mode: 0o755, Size: int64(len(f.data))}); err != nil {
			return nil, err
		}
		if _, err := w.Write(f.data); err != nil {
			return nil, err
		}
	}
	err := w.Close()
	return b.Bytes(), err
}

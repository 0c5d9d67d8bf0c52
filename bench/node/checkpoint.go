//go:build linux

package main

import (
	"bytes"
	"crypto/sha256"
	"encoding/gob"
	"fmt"
	"os"
	"path/filepath"
)

const checkpointDir = ".cache/bench"

// checkpoint is a directory with the figures of completed scenarios, so that one failure does not
// cost a whole run. Its name is a hash of the durations, seeds and DaemonSet settings, and of the
// benchmark, dnsguard and CoreDNS binaries. It does not cover the host: its kernel, load, glibc or
// unbound.
type checkpoint string

func openCheckpoint(parent string, o options) (checkpoint, error) {
	inputs := fmt.Appendln(nil, o.daemonSet, o.warmup, o.duration, o.seed, o.seeds)
	for _, path := range []string{"/proc/self/exe", o.dnsguard, o.coredns} {
		binary, err := os.ReadFile(path)
		if err != nil {
			return "", err
		}
		inputs = fmt.Appendln(inputs, sha256.Sum256(binary))
	}
	dir := filepath.Join(parent, fmt.Sprintf("%.8x", sha256.Sum256(inputs)))
	return checkpoint(dir), os.MkdirAll(dir, 0o755)
}

func (c checkpoint) store(s scenario, f figures) error {
	var b bytes.Buffer
	if err := gob.NewEncoder(&b).Encode(f); err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(string(c), s.name), b.Bytes(), 0o644)
}

// load returns the scenarios that can be read. The others have to run again.
func (c checkpoint) load(scenarios []scenario) runResults {
	results := runResults{}
	for _, s := range scenarios {
		b, err := os.ReadFile(filepath.Join(string(c), s.name))
		if err != nil {
			continue
		}
		var f figures
		if err := gob.NewDecoder(bytes.NewReader(b)).Decode(&f); err == nil {
			results[s.name] = f
		}
	}
	return results
}

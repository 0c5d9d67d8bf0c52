//go:build linux

package agent

import (
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/dnsguard/dnsguard/internal/config"
	"github.com/dnsguard/dnsguard/internal/finding"
)

// Each version of the file replaces the finding about the previous one, and none is applied.
func TestReportConfigFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "config.yaml")
	resolvConf := filepath.Join(t.TempDir(), "resolv.conf")
	a := started(t, standalone)
	a.options.Path = path
	a.options.Load = func() (*config.Config, error) { return config.Load(path, nil) }
	hash := a.settings.Config.Hash()

	const rejected, restart = "config-rejected", "restart-required"
	const twoAddresses = "intercept: {mode: cluster-ip}\nlisten: [169.254.20.10, 169.254.20.11]\n"
	withResolvConf := strings.Replace(standalone, "127.0.0.1:9", resolvConf, 1)
	for _, step := range []struct {
		name          string
		file, content string
		code, text    string // of the finding, if any
	}{
		{"missing", resolvConf, "", rejected, "no such file"},
		{"unchanged", path, standalone, "", ""},
		{"changed", path, standalone + "aaaa: nodata\nlog: {level: debug}\n", restart, ": aaaa, log.level"},
		{"equivalent", path, standalone + "aaaa: pass # the default\n", "", ""},
		{"invalid", path, standalone + "cache: {size: none}\n", rejected, "config.yaml:4: cache.size"},
		{"unusable on this host", path, withResolvConf, rejected, "no nameservers in " + resolvConf},
		{"the host is repaired", resolvConf, "nameserver 192.0.2.1\n", restart, ": upstreams"},
		{"unusable on any host", path, twoAddresses, rejected, "listen: 169.254.20.10 and 169.254.20.11"},
		{"restored", path, standalone, "", ""},
	} {
		writeFile(t, step.file, step.content)
		a.reportConfigFile()

		got, _ := a.conditions.Get()
		got = slices.DeleteFunc(got, func(f finding.Finding) bool { return f.Code != rejected && f.Code != restart })
		if step.code == "" {
			if len(got) > 0 {
				t.Errorf("%s: got %q, want no finding", step.name, got)
			}
		} else if len(got) != 1 || got[0].Code != step.code || !strings.Contains(got[0].Text, step.text) {
			t.Errorf("%s: got %q, want %s with %q", step.name, got, step.code, step.text)
		}
		if a.settings.Config.Hash() != hash {
			t.Fatalf("%s: the file was applied", step.name)
		}
	}
}

// A pipe, as from --config <(...), can be read only once.
func TestConfigPipeIsNotReadAgain(t *testing.T) {
	a := new(agent)
	a.options.Path = filepath.Join(t.TempDir(), "pipe")
	if err := syscall.Mkfifo(a.options.Path, 0o600); err != nil {
		t.Fatal(err)
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		a.reportConfigFile()
	}()
	select {
	case <-done:
	case <-time.After(time.Minute):
		t.Fatal("reading the pipe blocks the event loop")
	}
}

//go:build linux

package agent

import (
	"bytes"
	"fmt"
	"os"
	"strings"

	"github.com/dnsguard/dnsguard/internal/config"
	"github.com/dnsguard/dnsguard/internal/finding"
)

// reportConfigFile raises a finding while the configuration file differs from the configuration in
// use.
//
// A changed ConfigMap reaches all nodes at once, so it is never applied. Nor does it affect
// readiness, because a DaemonSet replaces unready pods without regard to maxUnavailable.
func (a *agent) reportConfigFile() {
	if a.options.Path == "" {
		return
	}
	if info, err := os.Stat(a.options.Path); err == nil && !info.Mode().IsRegular() {
		return // a pipe would be empty the second time, or block
	}
	keys, err := a.changedKeys()
	problems := strings.ReplaceAll(fmt.Sprint(err), "\n", "; ")
	a.conditions.SetIf(err != nil, finding.ConfigRejected,
		"the latest configuration was rejected, the previous one is still in use: "+problems)
	a.conditions.SetIf(len(keys) > 0, finding.RestartRequired,
		"the latest configuration is not applied yet: restart dnsguard to change these keys: "+strings.Join(keys, ", "))
}

// changedKeys returns the keys that a restart would change, or an error if the file is invalid or
// conflicts with this host.
func (a *agent) changedKeys() ([]string, error) {
	// Load reports a file that cannot be read.
	if text, err := os.ReadFile(a.options.Path); err != nil || !a.configFile.is(text) {
		a.configFile = a.loadConfigFile(text)
	}
	file := a.configFile
	if len(file.keys) == 0 {
		return nil, file.err
	}
	if err := a.settings.Host.Check(file.config); err != nil {
		return nil, err
	}
	return file.keys, nil
}

// configFile is a version of the configuration file. It is kept because parsing costs far more than
// reading.
type configFile struct {
	text   []byte // nil if the file has to be loaded again
	config *config.Config
	keys   []string // those that differ from the configuration in use
	err    error
}

func (f *configFile) is(text []byte) bool { return f.text != nil && bytes.Equal(f.text, text) }

// loadConfigFile parses the file, which had the given text a moment ago.
func (a *agent) loadConfigFile(text []byte) configFile {
	cfg, err := a.options.Load()
	if err != nil {
		return configFile{err: err} // without the text, because the error may be transient
	}
	return configFile{text: text, config: cfg, keys: a.settings.Config.Differences(cfg)}
}

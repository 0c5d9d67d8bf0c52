//go:build linux

package agent

import (
	"fmt"
	"os"
	"strings"

	"github.com/dnsguard/dnsguard/internal/finding"
)

// reportConfigFile raises a finding while the configuration file differs from the configuration in use.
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
	cfg, err := a.options.Load()
	if err != nil {
		return nil, err
	}
	keys := a.settings.Config.Differences(cfg)
	if len(keys) == 0 {
		return nil, nil
	}
	if err := a.settings.Host.Check(cfg); err != nil {
		return nil, err
	}
	return keys, nil
}

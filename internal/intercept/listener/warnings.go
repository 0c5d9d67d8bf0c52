//go:build linux

package listener

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/dnsguard/dnsguard/internal/finding"
)

// report sets or clears the warnings about the kernel's state. It requires m.mu.
func (m *Manager) report() {
	m.reportPaths()
	m.reportHolders()

	err := m.status.FailOpenErr
	m.config.Warn(err != nil, finding.FailOpenFailed, fmt.Sprint("the link-local address may not fail open: ", err))
}

// reportPaths warns about paths that do not work.
func (m *Manager) reportPaths() {
	affected := map[string][]string{} // by cause
	for _, p := range m.paths {
		if err := cmp.Or(m.setupErrs[p], m.checked[p]); err != nil {
			affected[err.Error()] = append(affected[err.Error()], p.String())
		}
	}
	var problems []string
	for _, cause := range slices.Sorted(maps.Keys(affected)) {
		problems = append(problems, strings.Join(affected[cause], ", ")+" bypass the cache: "+cause)
	}
	m.config.Warn(len(problems) > 0, finding.ListenerUnavailable, strings.Join(problems, ". Also, "))
}

// reportHolders warns about other interfaces that have a nameserver address.
func (m *Manager) reportHolders() {
	var inUse, abandoned []string
	var leftover string // the interface
	for _, h := range m.status.Holders {
		text := fmt.Sprintf("%v on %s", h.Addr, h.Interface)
		if h.Abandoned {
			abandoned = append(abandoned, text)
			leftover = h.Interface
		} else {
			inUse = append(inUse, text)
		}
	}
	m.config.Warn(len(inUse) > 0, finding.AddressInUse,
		"another program, such as NodeLocal DNSCache, has "+strings.Join(inUse, ", ")+
			": it receives the queries that dnsguard bypasses")
	// While one of its addresses is served, the interface is not a leftover.
	m.config.Warn(len(abandoned) > 0 && len(inUse) == 0, finding.NodeLocalLeftover,
		"NodeLocal DNSCache is not running, and has left "+strings.Join(abandoned, ", ")+
			": the addresses still work; if it was uninstalled, run `ip link del "+leftover+"`")
}

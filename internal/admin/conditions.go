package admin

import (
	"log/slog"
	"maps"
	"slices"
	"sync"
)

// Conditions holds what /readyz reports: the reasons why the daemon is not ready, and
// warnings, which do not affect readiness. Each is keyed by the component it concerns.
// Changes are logged. It is safe for concurrent use.
type Conditions struct {
	log *slog.Logger

	mu                sync.Mutex
	reasons, warnings map[string]string
}

// NewConditions returns conditions without reasons or warnings.
func NewConditions(log *slog.Logger) *Conditions {
	return &Conditions{log: log, reasons: map[string]string{}, warnings: map[string]string{}}
}

// NotReady sets a reason, or clears it if text is empty.
func (c *Conditions) NotReady(key, text string) (changed bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	before := len(c.reasons)
	changed = set(c.reasons, key, text)
	switch after := len(c.reasons); {
	case before > 0 && after == 0:
		c.log.Info("ready")
	case before == 0 && after > 0:
		c.log.Warn("not ready", "reasons", lines(c.reasons))
	}
	return changed
}

// Warn sets a warning, or clears it if text is empty.
func (c *Conditions) Warn(key, text string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case !set(c.warnings, key, text):
	case text == "":
		c.log.Info("warning cleared", "about", key)
	default:
		c.log.Warn("warning", "about", key, "problem", text)
	}
}

// WarnIf sets a warning if active is true, and clears it otherwise.
func (c *Conditions) WarnIf(active bool, key, text string) {
	if !active {
		text = ""
	}
	c.Warn(key, text)
}

// Get returns all reasons and warnings as "key: text", sorted by key.
func (c *Conditions) Get() (reasons, warnings []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return lines(c.reasons), lines(c.warnings)
}

func set(m map[string]string, key, text string) (changed bool) {
	changed = m[key] != text
	m[key] = text
	if text == "" {
		delete(m, key)
	}
	return changed
}

func lines(m map[string]string) []string {
	out := make([]string, 0, len(m))
	for _, k := range slices.Sorted(maps.Keys(m)) {
		out = append(out, k+": "+m[k])
	}
	return out
}

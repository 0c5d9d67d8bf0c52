package finding

import (
	"cmp"
	"log/slog"
	"slices"
	"sync"
)

// Conditions holds the findings that components report for as long as they apply, at most one of
// each [Kind]. They decide readiness, and changes are logged. It is safe for concurrent use.
type Conditions struct {
	log *slog.Logger

	mu    sync.Mutex
	texts map[Kind]string
}

// NewConditions returns an empty set.
func NewConditions(log *slog.Logger) *Conditions {
	return &Conditions{log: log, texts: map[Kind]string{}}
}

// Set replaces the finding of a kind, or clears it if text is empty.
func (c *Conditions) Set(k Kind, text string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.texts[k] == text {
		return
	}
	wasReady := c.ready()
	if text != "" {
		c.texts[k] = text
	} else {
		delete(c.texts, k)
	}
	log := c.log.With("code", k.Code)
	if k.Subject != "" {
		log = log.With("subject", k.Subject)
	}
	switch {
	case text != "" && k.NotReady && wasReady:
		log.Warn("not ready", "reason", text)
	case text != "" && k.NotReady:
		log.Info("not ready", "reason", text)
	case text != "":
		log.Warn("warning", "problem", text)
	case k.NotReady && c.ready():
		c.log.Info("ready")
	case !k.NotReady:
		log.Info("warning cleared")
	}
}

// SetIf is [Conditions.Set] if active is true, and otherwise clears the finding.
func (c *Conditions) SetIf(active bool, k Kind, text string) {
	if !active {
		text = ""
	}
	c.Set(k, text)
}

// Get returns the findings by code, those that affect readiness first.
func (c *Conditions) Get() (all []Finding, ready bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for k, text := range c.texts {
		all = append(all, Finding{Kind: k, Text: text})
	}
	slices.SortFunc(all, func(a, b Finding) int {
		switch {
		case a.NotReady == b.NotReady:
			return cmp.Or(cmp.Compare(a.Code, b.Code), cmp.Compare(a.Subject, b.Subject))
		case a.NotReady:
			return -1
		}
		return 1
	})
	return all, c.ready()
}

// Has reports whether a finding of exactly this kind applies. Unlike [Finding.Is], it compares the
// severity, and an empty subject matches no other.
func (c *Conditions) Has(k Kind) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.texts[k] != ""
}

func (c *Conditions) ready() bool {
	for k := range c.texts {
		if k.NotReady {
			return false
		}
	}
	return true
}

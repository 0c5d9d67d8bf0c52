package finding

import (
	"cmp"
	"log/slog"
	"slices"
	"sync"
	"time"
)

// StuckAfter is how long the daemon may be unready before that is logged as a warning. A start
// takes a few seconds, including the wait for a previous daemon to drain.
const StuckAfter = 30 * time.Second

// Conditions holds the findings that components report for as long as they apply, at most one of
// each [Kind]. They decide readiness, and changes are logged. It is safe for concurrent use.
type Conditions struct {
	log *slog.Logger

	mu      sync.Mutex
	texts   map[Kind]string
	warnAt  time.Time // when WarnIfStuck logs; zero while ready, and once it has logged
	bootEnd time.Time // see Kind.isUsualAtBoot; zero once WarnIfStuck has seen it pass
}

// NewConditions returns an empty set.
func NewConditions(log *slog.Logger) *Conditions {
	return &Conditions{log: log, texts: map[Kind]string{}, bootEnd: time.Now().Add(StuckAfter)}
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
	if c.ready() {
		c.warnAt = time.Time{}
	} else if wasReady {
		c.warnAt = time.Now().Add(StuckAfter)
	}
	c.logChange(k, text)
}

// logChange logs that the finding of a kind was set to text, or cleared. c.mu must be held.
func (c *Conditions) logChange(k Kind, text string) {
	log := c.logger(k)
	cleared := text == ""
	switch {
	case cleared && k.NotReady:
		if c.ready() {
			c.log.Info("ready")
		}
	case cleared:
		log.Info("warning cleared")
	case k.isRoutine():
		log.Info("not ready", "reason", text)
	case k.NotReady:
		log.Warn("not ready", "reason", text)
	case k.isUsualAtBoot() && !c.bootEnd.IsZero():
		log.Info("waiting for the node", "problem", text)
	default:
		log.Warn("warning", "problem", text)
	}
}

func (c *Conditions) logger(k Kind) *slog.Logger {
	if k.Subject == "" {
		return c.log.With("code", k.Code)
	}
	return c.log.With("code", k.Code, "subject", k.Subject)
}

// WarnIfStuck logs the reasons for not being ready as warnings, once that has lasted for
// [StuckAfter]. It must be called periodically, and logs only once until the daemon has been ready
// again. It also warns once about the findings of a booting node that still apply after that time.
func (c *Conditions) WarnIfStuck() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.bootEnd.IsZero() && !time.Now().Before(c.bootEnd) {
		c.bootEnd = time.Time{}
		for _, f := range c.sorted() {
			if f.isUsualAtBoot() {
				c.logChange(f.Kind, f.Text)
			}
		}
	}

	if c.warnAt.IsZero() || time.Now().Before(c.warnAt) {
		return
	}
	c.warnAt = time.Time{}
	for _, f := range c.sorted() {
		if f.NotReady {
			c.logger(f.Kind).Warn("still not ready", "reason", f.Text)
		}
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
	return c.sorted(), c.ready()
}

func (c *Conditions) sorted() []Finding {
	var all []Finding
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
	return all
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

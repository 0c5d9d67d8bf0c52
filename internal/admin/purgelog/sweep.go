package purgelog

import (
	"time"

	"github.com/dnsguard/dnsguard/ctguard"
)

// RecordSweep logs a sweep at debug level. It needs no rate limit: whatever flows a pod creates,
// they cause at most one sweep a second.
func (l *Log) RecordSweep(s ctguard.Sweep) {
	attrs := []any{
		"trigger", string(s.Trigger),
		"scanned", s.Scanned,
		"matched", s.Matched,
		"stale", s.Stale,
		"deletions", s.Deleted,
		"postponed", s.Postponed,
		"duration", s.Duration.Round(time.Microsecond).String(),
	}
	if s.Err != nil {
		attrs = append(attrs, "error", s.Err.Error())
	}
	l.log.Debug("sweep", attrs...)
}

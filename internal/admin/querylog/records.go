//go:build linux

package querylog

import (
	"context"
	"log/slog"
	"net/netip"
	"time"

	"github.com/dnsguard/dnsguard/datapath"
	"github.com/dnsguard/dnsguard/internal/admin/status"
	"github.com/dnsguard/dnsguard/internal/config"
)

// traceOf returns the events that a value of log.queries needs.
func traceOf(queries config.QueryLog) datapath.Trace {
	switch queries {
	case config.QueriesAll:
		return datapath.TraceAll
	case config.QueriesFailures:
		return datapath.TraceFailures
	default:
		return datapath.TraceNone
	}
}

// DroppedRecords returns how many selected responses have not been written since the start.
func (l *Log) DroppedRecords() uint64 { return l.records.dropped.Load() }

// WriteRecords writes to Config.Output until ctx ends and no record is left. It may block for as
// long as the output does. It returns immediately if Config.Records selects nothing.
func (l *Log) WriteRecords(ctx context.Context) {
	if traceOf(l.config.Records) == datapath.TraceNone {
		return
	}
	poll := time.NewTicker(recordPoll)
	defer poll.Stop()

	var reported uint64 // how many of the dropped records the output has been told of
	for ctx.Err() == nil || len(l.records.entries) > 0 {
		select {
		case <-ctx.Done():
		case <-poll.C:
			l.config.Poll()
		case e := <-l.records.entries:
			dropped := l.DroppedRecords() - reported
			if err := l.config.Output.Handle(ctx, record(l.lookup(e), dropped)); err != nil {
				l.records.dropped.Add(1)
				continue
			}
			reported += dropped
		}
	}
}

// record returns l with the keys of its JSON encoding.
func record(l status.Lookup, dropped uint64) slog.Record {
	r := slog.NewRecord(l.Time, slog.LevelInfo, "query", 0)
	r.Add(
		"client", l.Client,
		"pod", l.Pod,
		"name", l.Name,
		"type", l.Type,
		"rcode", l.Rcode,
		"source", l.Source,
		"seconds", l.Took,
	)
	if l.Error != "" {
		r.Add("error", l.Error)
	}
	if dropped > 0 {
		r.Add("missed", dropped)
	}
	return r
}

// quota limits the records of each second. A client gets no more than remain unused, so n
// concurrent floods leave 1/(n+1) of the records to other clients (the dynamic threshold of
// Choudhury and Hahne).
type quota struct {
	start   time.Time
	total   int
	clients map[netip.Addr]int
}

// take uses one record of the client's share, and reports whether there was one left.
func (q *quota) take(client netip.Addr) bool {
	if now := time.Now(); now.Sub(q.start) >= time.Second {
		*q = quota{start: now, clients: map[netip.Addr]int{}}
	}
	unused := maxRecords - q.total
	if q.clients[client] >= unused {
		return false
	}
	q.total++
	q.clients[client]++
	return true
}

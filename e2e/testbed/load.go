//go:build linux

package testbed

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"github.com/miekg/dns"
)

// Load is an open-loop query generator. It sends each query on schedule and measures
// latency from the scheduled time, which avoids coordinated omission. It runs on one
// thread with epoll.
type Load struct {
	Server  netip.AddrPort
	TCP     bool
	Rate    int // queries per second
	Queries int // total number to send
	// Sockets is the number of long-lived sockets. A broken TCP connection is reopened. 0
	// means a new socket for each query.
	Sockets int
	Names   []string // queried round-robin
	Type    uint16   // of every query; 0 means A
	// Unique prepends the sequence number as a label, so that no name repeats.
	Unique  bool
	Timeout time.Duration // after which a query is lost; 0 means 2 s
}

const (
	defaultLoadTimeout = 2 * time.Second
	// idSpace is the number of message ids, and so the bound of queries in flight.
	idSpace = 1 << 16
	// uniqueDigits is the length of a Unique label.
	uniqueDigits = 8
)

// Run sends the load from the namespace until every query is answered or lost. If ctx
// is done first, it returns the partial result and an error.
func (l Load) Run(ctx context.Context, ns *Namespace) (*LoadResult, error) {
	if l.Type == 0 {
		l.Type = dns.TypeA
	}
	if l.Timeout == 0 {
		l.Timeout = defaultLoadTimeout
	}
	if err := l.check(); err != nil {
		return nil, fmt.Errorf("load on %v: %w", l.Server, err)
	}
	templates, err := l.templates()
	if err != nil {
		return nil, fmt.Errorf("load on %v: %w", l.Server, err)
	}
	var r *LoadResult
	err = ns.Do(func() error {
		g, err := newGenerator(l, templates)
		if err != nil {
			return err
		}
		defer g.close()
		r = g.result
		return g.run(ctx)
	})
	if err != nil {
		return r, fmt.Errorf("load on %v: %w", l.Server, err)
	}
	return r, nil
}

func (l Load) check() error {
	switch {
	case !l.Server.IsValid():
		return errors.New("no server")
	case l.Rate <= 0 || l.Queries <= 0:
		return errors.New("rate and number of queries must be positive")
	case l.Sockets < 0:
		return errors.New("negative number of sockets")
	case len(l.Names) == 0:
		return errors.New("no names")
	case float64(l.Rate)*l.Timeout.Seconds() >= idSpace:
		return fmt.Errorf("%d queries a second with a timeout of %v would exhaust the message IDs", l.Rate, l.Timeout)
	}
	return nil
}

// templates packs one query per name, with id 0.
func (l Load) templates() ([][]byte, error) {
	var out [][]byte
	for _, name := range l.Names {
		if l.Unique {
			name = fmt.Sprintf("%0*d.%s", uniqueDigits, 0, name)
		}
		packed, err := new(dns.Msg).SetQuestion(dns.Fqdn(name), l.Type).Pack()
		if err != nil {
			return nil, fmt.Errorf("pack query for %s: %w", name, err)
		}
		out = append(out, packed)
	}
	return out, nil
}

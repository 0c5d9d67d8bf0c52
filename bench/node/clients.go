//go:build linux

package main

import (
	"errors"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/dnsguard/dnsguard/bench/internal/proc"
	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// stubPool holds a client's libc processes, and starts another if all are busy.
type stubPool struct {
	start func() (*testbed.Stub, error)

	mu   sync.Mutex
	idle []*testbed.Stub
}

func (p *stubPool) get() (*testbed.Stub, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.idle) == 0 {
		return p.start()
	}
	s := p.idle[0]
	p.idle = slices.Delete(p.idle, 0, 1)
	return s, nil
}

func (p *stubPool) put(s *testbed.Stub) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.idle = append(p.idle, s)
}

// resolve reports whether the lookup returned its address, and its latency without the start of a
// process.
func (p *stubPool) resolve(l lookup) (ok bool, latency time.Duration, err error) {
	s, err := p.get()
	if err != nil {
		return false, 0, err
	}
	sent := time.Now()
	out, err := s.Lookup(l.name)
	latency = time.Since(sent)
	if err != nil {
		_ = s.Close() // Lookup has killed it
		if s.Timeout > 0 && errors.Is(err, os.ErrDeadlineExceeded) {
			err = nil
		}
		return false, latency, err
	}
	p.put(s)
	return strings.HasPrefix(out, l.address+"\n"), latency, nil
}

// cpu returns the CPU time of the processes. No lookup may be in progress.
func (p *stubPool) cpu() (total time.Duration, err error) {
	for _, s := range p.idle {
		cpu, err := proc.CPU(s.Pid())
		if err != nil {
			return 0, err
		}
		total += cpu
	}
	return total, nil
}

// close releases the processes. No lookup may be in progress.
func (p *stubPool) close() {
	for _, s := range p.idle {
		_ = s.Close() // the testbed may have killed it, so its exit status means nothing
	}
}

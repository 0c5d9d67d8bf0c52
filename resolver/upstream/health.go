package upstream

import (
	"math/rand/v2"
	"net/netip"
	"time"

	"github.com/dnsguard/dnsguard/internal/dnswire"
)

const (
	// maxSilent questions in a row without an answer in time start a check.
	maxSilent = 3
	// checkTimeout is nearly as long as clients wait: who answers later is of no use.
	checkTimeout = 1240 * time.Millisecond
	// checkQuestions are asked at once.
	checkQuestions = 3
	// trust is how long a server that has answered a check is not checked again: it is the
	// names that are dead.
	trust = time.Minute
	// How long after a failed check comes the next one.
	minPause, maxPause = 2 * time.Second, time.Minute
)

// PathHealth is whether a server answers over a transport.
type PathHealth struct {
	Server    netip.AddrPort
	Transport Transport
	Up        bool
}

// health is what a path's checks go by.
type health struct {
	silent    int // questions in a row
	checking  bool
	nextCheck time.Duration
}

// overdue notes a question that got no answer in time. A few in a row start a check, or
// the first, where there are others to ask.
func (s *server) overdue(t Transport, b *budget, others bool) {
	s.mu.Lock()
	p := &s.paths[t]
	p.silent++
	few := p.silent >= maxSilent || others
	s.mu.Unlock()
	if few {
		s.suspect(t, b)
	}
}

// suspect has a server checked, unless that is under way. If it was checked lately, it is trusted for a
// minute, and checked then: by that time nobody may ask us any more.
func (s *server) suspect(t Transport, b *budget) {
	s.mu.Lock()
	defer s.mu.Unlock()
	p := &s.paths[t]
	if p.checking || s.f.ctx.Err() != nil {
		return
	}
	p.checking = true
	go s.check(t, b, p.nextCheck)
}

// check asks until there is an answer. From the first silence on the path is down.
func (s *server) check(t Transport, b *budget, from time.Duration) {
	if !s.wait(from, func() bool { return false }) {
		return
	}
	trusted := trust
	for pause := minPause; ; pause = min(2*pause, maxPause) {
		err := s.probe(t)
		if err == nil {
			b.forgive()
			s.setDown(t, false)
			break
		}
		trusted = 0                 // who comes back may leave again
		if reasonOf(err) != Local { // that says nothing about the server
			b.owe()
			s.setDown(t, true)
		}
		up := func() bool { return !s.paths[t].down.Load() } // by an answer to anything
		if !s.wait(s.f.now()+pause*3/4+rand.N(pause/2), up) || up() {
			break
		}
	}
	s.count(func() {
		p := &s.paths[t]
		p.checking, p.silent, p.nextCheck = false, 0, s.f.now()+trusted
	})
}

// wait waits until the instant, or until something is so. It returns false if the forwarder is closed.
func (s *server) wait(until time.Duration, so func() bool) bool {
	for !so() && s.f.now() < until && s.f.ctx.Err() == nil {
		select {
		case <-time.After(min(until-s.f.now(), time.Second)):
		case <-s.f.ctx.Done():
		}
	}
	return s.f.ctx.Err() == nil
}

// probe asks for the root's name servers, which every resolver has a word on, so that
// names which nobody can answer never take a server down, and for a domain of its own; without an
// OPT record, which some drop; and three times at once, since packets are lost and one endpoint of
// several may be dead. An answer to anything else meanwhile will do.
func (s *server) probe(t Transport) (err error) {
	start := s.f.now()
	results := make(chan error, checkQuestions)
	for i := range checkQuestions {
		q := &Query{Name: []byte{0}, Type: dnswire.TypeNS, Class: dnswire.ClassIN}
		if i > 0 && s.domain != "" {
			q.Name, q.Type = []byte(s.domain), dnswire.TypeSOA
		}
		go func() {
			a := &attempt{srv: s, tr: t, kind: probed, plain: true}
			a.ask(q, start+checkTimeout)
			a.finish(q, start+checkTimeout)
			results <- a.err
		}()
	}
	for range checkQuestions {
		if err = <-results; err == nil || reasonOf(err) == Local {
			return err
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.paths[t].lastAnswer > start {
		return nil
	}
	return err
}

func (s *server) setDown(t Transport, down bool) {
	if s.paths[t].down.Swap(down) != down && s.f.config.OnHealth != nil && s.f.ctx.Err() == nil {
		s.f.config.OnHealth(PathHealth{Server: s.addr, Transport: t, Up: !down})
	}
}

package kube

import (
	"context"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// fixture is a Watcher connected to a fake API server.
type fixture struct {
	*apiServer
	watcher *Watcher

	reportMu sync.Mutex
	last     *State
	states   []*State
	problems []WatchStats
}

// withWatcher runs test in a synctest bubble, which also detects leaked goroutines.
func withWatcher(t *testing.T, c Config, prepare func(*apiServer), test func(t *testing.T, r *fixture)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		r := &fixture{apiServer: startAPI(t), last: new(State)}
		if prepare != nil {
			prepare(r.apiServer)
		}
		api, err := newAPI(r.config())
		must(t, err)
		c.Source = api
		c.OnChange = func(s *State) {
			r.reportMu.Lock()
			defer r.reportMu.Unlock()
			r.last = s
			r.states = append(r.states, s)
		}
		c.OnProblem = func(p WatchStats) {
			r.reportMu.Lock()
			defer r.reportMu.Unlock()
			r.problems = append(r.problems, p)
		}
		r.watcher = New(c)
		ctx, cancel := context.WithCancel(t.Context())
		var running sync.WaitGroup
		running.Go(func() { r.watcher.Run(ctx) })
		synctest.Wait()
		test(t, r)

		began := time.Now()
		cancel()
		running.Wait()
		if took := time.Since(began); took != 0 {
			t.Errorf("Run took %v to return", took)
		}
	})
}

// state returns the latest state.
func (r *fixture) state() *State {
	r.reportMu.Lock()
	defer r.reportMu.Unlock()
	return r.last
}

// after advances the virtual time.
func (r *fixture) after(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// endpoints describes the endpoints of the DNS Service's first port.
func (r *fixture) endpoints() string {
	g := r.state().Guard
	switch {
	case g == nil:
		return "unknown"
	case len(g.Services) == 0:
		return "no service"
	}
	var es []string
	for _, e := range g.Services[0].Ports[0].Endpoints {
		text := e.Addr.String()
		if !e.Serving {
			text += " down"
		}
		if e.Terminating {
			text += " terminating"
		}
		es = append(es, text)
	}
	return strings.Join(es, ", ")
}

func (r *fixture) wantEndpoints(t *testing.T, want string) {
	t.Helper()
	if got := r.endpoints(); got != want {
		t.Errorf("endpoints %q, want %q", got, want)
	}
}

// takeReports returns the number of states and the problems reported since its last
// call.
func (r *fixture) takeReports() (states int, problems []string) {
	r.reportMu.Lock()
	defer r.reportMu.Unlock()
	states = len(r.states)
	for _, p := range r.problems {
		text := p.Name + ": recovered"
		if p.Err != nil {
			text = p.Name + ": " + p.Err.Error()
		}
		problems = append(problems, text)
	}
	r.states = nil
	r.problems = nil
	slices.Sort(problems)
	return states, problems
}

var onlyDNS = Config{DNSService: kubeDNS}

func withDNS(a *apiServer) {
	a.put(dnsService(), dnsSlice("kube-dns-a", []string{"10.244.0.2", "10.244.0.3"}))
}

func wantProblems(t *testing.T, r *fixture, want ...string) {
	t.Helper()
	slices.Sort(want)
	if _, got := r.takeReports(); !slices.Equal(got, want) {
		t.Errorf("problems %q, want %q", got, want)
	}
}

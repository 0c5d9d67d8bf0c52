package freshness

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dnsguard/dnsguard/internal/kube"
	"github.com/dnsguard/dnsguard/internal/util/ctxtime"
	"github.com/dnsguard/dnsguard/resolver/search"
)

// batchInterval is the minimum time between invalidations, each of which scans the cache. It must
// be below ShortLifetime.
const batchInterval = time.Second

// Services looks up the cluster's Services. [kube.Watcher] implements it.
type Services interface {
	Service(name kube.Name) (s kube.Service, current bool)
	ServicesAge() time.Duration
}

// Tracker applies the state of the Services to the cache. It is safe for concurrent use.
type Tracker struct {
	services Services
	rules    atomic.Pointer[Rules]
	wake     chan struct{}

	mu      sync.Mutex
	pending map[kube.Name]bool // not yet invalidated
}

// New returns a Tracker with the given rules.
func New(services Services, rules Rules) *Tracker {
	t := &Tracker{services: services, wake: make(chan struct{}, 1), pending: map[kube.Name]bool{}}
	t.SetRules(rules)
	return t
}

// SetRules replaces the rules, which must not be modified afterwards. It invalidates nothing.
func (t *Tracker) SetRules(rules Rules) { t.rules.Store(&rules) }

// Changed records that a Service was created, modified or deleted. It does not block.
func (t *Tracker) Changed(service kube.Name) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.pending) == 0 {
		t.wake <- struct{}{} // cannot block: Run drains wake before it empties pending
	}
	t.pending[service] = true
}

// Run calls invalidate for the names of changed Services until ctx is canceled: immediately, but at
// most once a second. match may be retained and called concurrently.
func (t *Tracker) Run(ctx context.Context, invalidate func(match func(name string) bool) int) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-t.wake:
		}
		t.mu.Lock()
		batch := t.pending
		t.pending = map[kube.Name]bool{}
		t.mu.Unlock()

		invalidate(func(name string) bool { return batch[serviceName(t.parse([]byte(name)))] })
		ctxtime.Sleep(ctx, batchInterval)
	}
}

func (t *Tracker) parse(name []byte) search.ClusterName { return t.rules.Load().parse(name) }

// serviceName returns the zero Name unless n belongs to a Service.
func serviceName(n search.ClusterName) kube.Name {
	return kube.Name{Namespace: n.Namespace, Name: n.Service}
}

// serviceOf returns the last known state of the Service that n would belong to, or the zero
// Service. It also reports whether the watch is current.
func (t *Tracker) serviceOf(n search.ClusterName) (s kube.Service, current bool) {
	if n.Place == search.Outside {
		return s, false
	}
	s, current = t.services.Service(serviceName(n))
	if n.Service == "" {
		return kube.Service{}, current
	}
	return s, current
}

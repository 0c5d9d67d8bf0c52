package freshness

import (
	"context"
	"maps"
	"strings"
	"sync"
	"time"

	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/internal/kube"
	"github.com/dnsguard/dnsguard/resolver/cache"
)

// ShortTTL limits the TTL of names that can change without an event on the Service watch.
const ShortTTL = 2 * time.Second

const (
	// settleTime is how long ShortTTL applies after a change. CoreDNS has its own watch, and may
	// still return the old records after the invalidation.
	settleTime = 10 * time.Second
	// headlessStale limits stale answers that hold pod addresses, which other pods soon reuse.
	headlessStale = 5 * time.Minute
	// batchInterval is the minimum time between invalidations, each of which scans the cache. It
	// must be below ShortTTL.
	batchInterval = time.Second
)

// Services looks up the cluster's Services. [kube.Watcher] implements it.
type Services interface {
	Service(name kube.Name) (t kube.ServiceType, current bool)
}

// Tracker applies the state of the Services to the cache. It is safe for concurrent use.
type Tracker struct {
	zone     string // svc.<cluster domain>
	services Services
	wake     chan struct{}

	mu      sync.Mutex
	changed map[kube.Name]time.Time // time of each recent change
	pending map[kube.Name]bool      // not yet invalidated
}

// New returns a Tracker for a cluster domain such as "cluster.local". It fails if that is invalid.
func New(clusterDomain string, services Services) (*Tracker, error) {
	zone, err := dnswire.ParseName("svc." + clusterDomain)
	if err != nil {
		return nil, err
	}
	return &Tracker{
		zone: string(zone), services: services, wake: make(chan struct{}, 1),
		changed: map[kube.Name]time.Time{}, pending: map[kube.Name]bool{},
	}, nil
}

// Limit lowers the configured limits for a name as far as its Service requires.
func (t *Tracker) Limit(name []byte, p cache.TTLPolicy) cache.TTLPolicy {
	service, below, ok := t.parse(string(name))
	if !ok {
		return p
	}
	typ, current := t.services.Service(service)
	t.mu.Lock()
	settling := time.Since(t.changed[service]) < settleTime
	t.mu.Unlock()

	// EndpointSlices are not watched: that would cost far more than the Services.
	fromEndpoints := typ == kube.ServiceHeadless || below && typ != kube.ServiceAbsent
	if fromEndpoints || settling || !current {
		p.Positive, p.Negative = min(p.Positive, ShortTTL), min(p.Negative, ShortTTL)
	}
	if typ == kube.ServiceExternalName {
		// CoreDNS omits the CNAME if a target in the cluster has no addresses, so the entry would
		// not depend on that target.
		p.Negative = min(p.Negative, ShortTTL)
	}
	if typ == kube.ServiceHeadless || typ == kube.ServiceUnknown {
		p.Stale = min(p.Stale, headlessStale)
	}
	return p
}

// IsExternalName reports whether name belongs to an ExternalName Service.
func (t *Tracker) IsExternalName(name []byte) bool {
	service, _, ok := t.parse(string(name))
	if !ok {
		return false
	}
	typ, _ := t.services.Service(service)
	return typ == kube.ServiceExternalName
}

// Changed records that a Service was created, modified or deleted. It does not block.
func (t *Tracker) Changed(service kube.Name) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.pending) == 0 {
		t.wake <- struct{}{} // empty: Run receives before it takes the pending Services
	}
	t.changed[service], t.pending[service] = time.Now(), true
}

// Run calls invalidate for the names of changed Services until ctx is canceled: immediately, but at
// most once a second. match may be retained and called concurrently.
func (t *Tracker) Run(ctx context.Context, invalidate func(match func(name string) bool) int) {
	for wait(ctx, t.wake) {
		t.mu.Lock()
		batch := t.pending
		t.pending = map[kube.Name]bool{}
		maps.DeleteFunc(t.changed, func(_ kube.Name, at time.Time) bool { return time.Since(at) >= settleTime })
		t.mu.Unlock()

		invalidate(func(name string) bool {
			service, _, ok := t.parse(name)
			return ok && batch[service]
		})
		wait(ctx, time.After(batchInterval))
	}
}

// wait receives from c. It returns false if ctx is canceled first.
func wait[T any](ctx context.Context, c <-chan T) bool {
	select {
	case <-ctx.Done():
		return false
	case <-c:
		return true
	}
}

// parse returns the Service that a name would belong to, and whether it is below the Service's own.
func (t *Tracker) parse(name string) (service kube.Name, below, ok bool) {
	if !strings.HasSuffix(name, t.zone) {
		return service, false, false
	}
	labels := 0
	for ; len(name) > len(t.zone); labels++ {
		end := 1 + int(name[0])
		service.Name, service.Namespace, name = service.Namespace, name[1:end], name[end:]
	}
	return service, labels > 2, labels >= 2 && name == t.zone
}

package freshness

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/internal/kube"
)

// batchInterval is the minimum time between invalidations, each of which scans the cache. It must be
// below ShortLifetime.
const batchInterval = time.Second

// Services looks up the cluster's Services. [kube.Watcher] implements it.
type Services interface {
	Service(name kube.Name) (s kube.Service, current bool)
}

// Zones maps a name to the zone under which CoreDNS serves the cluster's Services, in wire format.
// The value is empty for a part of such a zone that is served otherwise.
type Zones = dnswire.Zones[string]

// Tracker applies the state of the Services to the cache. It is safe for concurrent use.
type Tracker struct {
	services Services
	zones    atomic.Pointer[Zones]
	wake     chan struct{}

	mu      sync.Mutex
	pending map[kube.Name]bool // not yet invalidated
}

// New returns a Tracker for the given zones.
func New(services Services, zones Zones) *Tracker {
	t := &Tracker{services: services, wake: make(chan struct{}, 1), pending: map[kube.Name]bool{}}
	t.SetZones(zones)
	return t
}

// SetZones replaces the zones, which must not be modified afterwards. It invalidates nothing.
func (t *Tracker) SetZones(zones Zones) { t.zones.Store(&zones) }

// Changed records that a Service was created, modified or deleted. It does not block.
func (t *Tracker) Changed(service kube.Name) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.pending) == 0 {
		t.wake <- struct{}{} // empty: Run receives before it takes the pending Services
	}
	t.pending[service] = true
}

// Run calls invalidate for the names of changed Services until ctx is canceled: immediately, but at
// most once a second. match may be retained and called concurrently.
func (t *Tracker) Run(ctx context.Context, invalidate func(match func(name string) bool) int) {
	for wait(ctx, t.wake) {
		t.mu.Lock()
		batch := t.pending
		t.pending = map[kube.Name]bool{}
		t.mu.Unlock()

		invalidate(func(name string) bool { return batch[t.parse([]byte(name)).service] })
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

// parsedName is the place of a name in the cluster's zones.
type parsedName struct {
	kind    nameKind
	service kube.Name // for serviceName and belowService
}

type nameKind uint8

const (
	foreign        nameKind = iota
	otherName               // a zone itself, a namespace, or a name under pod.<zone>
	lastSearchStep          // anything else directly under the zone, which does not exist
	serviceName
	belowService
)

func (t *Tracker) parse(name []byte) parsedName {
	zone, _ := t.zones.Load().Match(name)
	if zone == "" {
		return parsedName{}
	}
	var service, namespace, subdomain []byte // the last three labels before the zone
	labels := 0
	for ; len(name) > len(zone); labels++ {
		end := 1 + int(name[0])
		service, namespace, subdomain, name = namespace, subdomain, name[1:end], name[end:]
	}
	switch {
	case labels > 0 && string(subdomain) != "svc" && string(subdomain) != "pod":
		return parsedName{kind: lastSearchStep}
	case labels < 3 || string(subdomain) == "pod":
		return parsedName{kind: otherName}
	}
	n := parsedName{serviceName, kube.Name{Namespace: string(namespace), Name: string(service)}}
	if labels > 3 {
		n.kind = belowService
	}
	return n
}

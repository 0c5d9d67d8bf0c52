package resolver

import (
	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

// Invalidate removes the matching names (lowercased, wire form) and their aliases from the cache
// and the kernel, and returns the number of cache entries removed. Upstream queries in flight for
// them still answer their waiters, but are not cached. match is called concurrently until those
// queries have ended, and must not call the Resolver.
//
// Queries do not wait for Invalidate, and may get a matching answer until it returns.
func (r *Resolver) Invalidate(match func(name string) bool) (removed int) {
	r.scan(func() {
		r.invalidateFlights(match)
		r.invalidateKernel(match)
		removed = r.cache.Invalidate(match)
	})
	return removed
}

// Flush invalidates a zone (lowercased, wire form) and the names below it. That includes its
// NXDOMAIN cut, which would otherwise deny the zone again without a query.
func (r *Resolver) Flush(zone []byte) (removed int) {
	cut, _ := r.settings.Load().cut(upstream.Query{Name: zone, Type: dnswire.TypeA, Class: dnswire.ClassIN})
	return r.Invalidate(func(name string) bool {
		return name == string(cut) || dnswire.IsSubdomain([]byte(name), zone)
	})
}

// Expire is like Invalidate, but the cache keeps the answers as stale ones.
func (r *Resolver) Expire(match func(name string) bool) {
	r.scan(func() {
		r.invalidateFlights(match)
		r.invalidateKernel(match)
		r.cache.Expire(match, r.cache.Now())
	})
}

// Invalidations returns how many invalidations of any kind have begun and ended. It never blocks.
func (r *Resolver) Invalidations() (begun, ended uint64) {
	ended = r.scansEnded.Load() // first, so that it cannot exceed begun
	return r.scansBegun.Load(), ended
}

// scan calls walk, which may take tens of milliseconds to visit every entry of the caches.
// Meanwhile, answers are stored as usual. But no entry is copied to the kernel, to a name below an
// NXDOMAIN cut or to a flight, because walk could remove the original and miss the copy.
func (r *Resolver) scan(walk func()) {
	r.scansBegun.Add(1)
	defer r.scansEnded.Add(1)
	r.scanMu.Lock()
	defer r.scanMu.Unlock()
	r.setScanning(true)
	defer r.setScanning(false)
	walk()
}

func (r *Resolver) setScanning(scanning bool) {
	r.storeMu.Lock()
	defer r.storeMu.Unlock()
	r.scanning = scanning
}

// invalidateFlights keeps the current flights from storing matching responses. It must precede the
// walk of the cache, which then finds all that they have stored.
func (r *Resolver) invalidateFlights(match func(name string) bool) {
	r.storeMu.Lock()
	defer r.storeMu.Unlock()
	r.flights.invalidate(match)
}

// invalidateKernel must be called within a scan.
func (r *Resolver) invalidateKernel(match func(name string) bool) {
	if r.kernel != nil {
		r.kernel.Invalidate(match)
	}
}

//go:build linux

package intercept

import (
	"net/netip"
	"testing"
	"time"

	"github.com/dnsguard/dnsguard/datapath"
	"github.com/dnsguard/dnsguard/internal/intercept/access"
)

// Waiting for the node lock and loading the datapath can take any time. A blocked loop is a stall.
func TestStalled(t *testing.T) {
	const long = 10 * time.Minute
	run(t, func(f *fake) {
		expectProgress := func(when string) {
			f.Helper()
			sleep(long)
			if d := f.interceptor.Stalled(); d > resyncInterval {
				f.Errorf("%s: stalled for %v", when, d)
			}
		}
		expectProgress("waiting for the lock")
		f.locked(func() { f.lockErr = nil })
		expectProgress("loading")
		expectProgress("idle")
		f.expectState(Serving, "")

		f.locked(func() { f.steerTime = long + resyncInterval })
		f.update(func(*Settings) {})
		f.locked(func() { f.steerTime = 0 })
		sleep(long)
		if d := f.interceptor.Stalled(); d < long {
			f.Errorf("blocked for %v, but stalled for %v", long, d)
		}
	}, func(f *fake) { f.lockErr, f.loadTime = ErrLocked, long*3/2 })
}

// lockHolder blocks its caller, which holds a lock, from closing entered until release is closed.
type lockHolder struct {
	access.Datapath
	entered, release chan struct{}
}

func (l lockHolder) block() { close(l.entered); <-l.release }

func (l lockHolder) SetLease(datapath.Key, time.Duration) error { l.block(); return nil }
func (lockHolder) PodOf(k datapath.Key) netip.Addr              { return k.Client }

// This runs in real time, because virtual time stops while a goroutine waits for a mutex.
func TestStalledAcquiresLocks(t *testing.T) {
	for name, hold := range map[string]func(*Interceptor, lockHolder){
		"lease table": func(i *Interceptor, l lockHolder) {
			leases := access.New(access.Config{Datapath: l}, access.Settings{Lease: testLease})
			defer leases.Close()
			i.handler.Store(&handler{access: leases})
			leases.Check(datapath.Origin{Key: podA}, func(access.Action) {})
		},
		"watchdog": func(i *Interceptor, l lockHolder) {
			i.watchdog.add(new(fake))
			i.watchdog.each(func(intake) { l.block() })
		},
	} {
		t.Run(name, func(t *testing.T) {
			i, l := &Interceptor{watchdog: new(watchdog)}, lockHolder{entered: make(chan struct{}), release: make(chan struct{})}
			i.status.Store(new(Status))
			go hold(i, l)
			<-l.entered
			returned := make(chan struct{})
			go func() { i.Stalled(); close(returned) }()
			select {
			case <-returned:
				t.Error("Stalled returned while the lock was held")
			case <-time.After(100 * time.Millisecond):
			}
			close(l.release)
			<-returned
		})
	}
}

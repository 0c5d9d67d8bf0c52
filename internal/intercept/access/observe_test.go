//go:build linux

package access

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/dnsguard/dnsguard/datapath"
	"github.com/dnsguard/dnsguard/internal/health"
)

// recorder is an Observer.
type recorder struct{ events []string }

func (r *recorder) VerdictChanged(c Client, from Verdict, why Evidence) {
	why.NodeAnswered = min(why.NodeAnswered, health.SeriesLength) // health checks add some
	r.events = append(r.events, fmt.Sprintf("%v: %v to %v %v", c.Pod, from, c.Verdict, why))
}

func (r *recorder) DatapathFailed(c Client, op Operation, err error) {
	r.events = append(r.events, fmt.Sprintf("%v: %v: %v", c.Pod, op, err))
}

func (r *recorder) install(c *Config) { c.Observer = r }

// queryFor sends ten queries a second.
func (f *fake) queryFor(key datapath.Key, d time.Duration) {
	for start := time.Now(); time.Since(start) < d; sleepFor(100 * time.Millisecond) {
		<-f.send(key)
	}
}

func TestObserveVerdicts(t *testing.T) {
	var r recorder
	run(t, func(f *fake) {
		for _, n := range []network{healthy, dropFrom(podA.Client), proxying(podA, healthy)} {
			f.setNetwork(n)
			f.queryFor(podA, time.Minute)
		}
		f.table.RemoveVeth(podA.Ifindex)
		equal(f, "events", &r.events, []string{
			"10.244.0.1: unknown to allowed {probe answered 1 0 0}",
			"10.244.0.1: allowed to denied {probes lost 12 12 1}",
			"10.244.0.1: denied to indirect {probe answered indirectly 0 0 0}",
			"10.244.0.1: indirect to unknown {client removed 0 0 0}",
		})
	}, r.install)
}

var errBroken = errors.New("broken")

// brokenDatapath fails every operation.
type brokenDatapath struct{ Datapath }

func (brokenDatapath) Probe(datapath.Origin, []byte) error { return errBroken }

func (brokenDatapath) SetLease(datapath.Key, time.Duration) error { return errBroken }

func (brokenDatapath) SetBypass(datapath.Key, datapath.Reason, time.Duration) error { return errBroken }

func (brokenDatapath) DeleteLease(datapath.Key) error { return errBroken }

// A failure that recurs with every query is reported once.
func TestObserveFailures(t *testing.T) {
	for _, tt := range []struct {
		checkAccess bool
		want        []string
	}{
		{true, []string{
			"10.244.0.1: probe: broken",
			"10.244.0.1: set bypass: broken",
			"10.244.0.1: unknown to denied {probes lost 12 12 1}",
			"10.244.0.1: delete lease: broken",
			"10.244.0.1: denied to unknown {client removed 0 0 0}",
		}},
		{false, []string{
			"10.244.0.1: set lease: broken",
			"10.244.0.1: unknown to allowed {access check disabled 0 0 0}",
			"10.244.0.1: delete lease: broken",
			"10.244.0.1: allowed to unknown {client removed 0 0 0}",
		}},
	} {
		var r recorder
		run(t, func(f *fake) {
			f.queryFor(podA, time.Minute)
			f.table.RemoveVeth(podA.Ifindex)
			equal(f, "events", &r.events, tt.want)
		}, r.install, func(c *Config) {
			c.CheckAccess = tt.checkAccess
			c.Datapath = brokenDatapath{c.Datapath}
		})
	}
}

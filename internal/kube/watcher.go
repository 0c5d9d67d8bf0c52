package kube

import (
	"context"
	"math/rand/v2"
	"reflect"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/labels"
)

// Config selects what a [Watcher] watches and where it reports.
type Config struct {
	// Source is the API server to watch.
	Source *API

	// DNSService is the cluster's DNS Service. Its EndpointSlices are watched too.
	DNSService Name

	// NodeName selects the Pods to watch. If it is empty, Pods and Namespaces are not watched.
	NodeName string

	// OnChange receives each new state, on Run's goroutine. Updates that arrive during a call are
	// coalesced into the next one.
	OnChange func(*State)

	// OnProblem is called on Run's goroutine when a watch fails, or recovers with a nil Err.
	OnProblem func(WatchStats)

	// OnServiceChange, if set, enables the watch on all Services. It is called when one is created
	// or deleted, or its ClusterIPs or external name change, but not for the initial list.
	// It runs on the watch's goroutine and must not block.
	OnServiceChange func(Name)

	// OnServicesLost, if set, is called when that watch has not been current for 1 s, so that
	// changes may be going unreported. It is called once for each such interruption, on its own
	// goroutine.
	OnServicesLost func()
}

// Watcher turns the API server's objects into states. Stats and Service are safe for concurrent
// use.
type Watcher struct {
	cfg         Config
	service     *watch        // the DNS Service
	slices      *watch        // its EndpointSlices
	pods        *watch        // may be nil
	namespaces  *watch        // may be nil
	allServices *watch        // may be nil
	watches     []*watch      // all of the above
	changed     chan struct{} // capacity 1
}

// New returns a Watcher. It does not contact the API server before [Watcher.Run].
func New(c Config) *Watcher {
	w := &Watcher{cfg: c, changed: make(chan struct{}, 1)}
	dns := c.DNSService
	w.service = w.add(&watch{
		name:      "services " + dns.String(),
		kind:      new(corev1.Service),
		resource:  "services",
		namespace: dns.Namespace,
		fields:    fields.Set{"metadata.name": dns.Name},
	})
	w.slices = w.add(&watch{
		name:      "endpointslices of " + dns.String(),
		kind:      new(discoveryv1.EndpointSlice),
		resource:  "endpointslices",
		namespace: dns.Namespace,
		labels:    labels.Set{discoveryv1.LabelServiceName: dns.Name},
	})
	if c.NodeName != "" {
		w.pods = w.add(&watch{
			name:      "pods of node " + c.NodeName,
			kind:      new(corev1.Pod),
			resource:  "pods",
			fields:    fields.Set{"spec.nodeName": c.NodeName},
			summarize: summarizePod,
		})
		w.namespaces = w.add(&watch{
			name:        "namespaces",
			kind:        new(corev1.Namespace),
			resource:    "namespaces",
			summarize:   summarizeNamespace,
			relistPhase: rand.Float64(),
		})
	}
	if c.OnServiceChange != nil {
		w.allServices = w.add(&watch{
			name:        "services",
			kind:        new(corev1.Service),
			resource:    "services",
			summarize:   summarizeService,
			onChange:    c.OnServiceChange,
			onLost:      c.OnServicesLost,
			relistPhase: rand.Float64(),
		})
	}
	return w
}

func (w *Watcher) add(added *watch) *watch {
	added.changed = w.changed
	added.lastCurrent = time.Now()
	w.watches = append(w.watches, added)
	return added
}

// Run watches until ctx ends. It must be called once.
func (w *Watcher) Run(ctx context.Context) {
	w.cfg.Source.start(ctx, w.watches)
	last := new(State)
	reported := make(map[string]string) // errors by watch
	for {
		select {
		case <-ctx.Done():
		case <-w.changed:
		}
		if ctx.Err() != nil {
			return
		}

		if next := w.state(); !reflect.DeepEqual(next, last) {
			last = next
			w.cfg.OnChange(next)
		}
		for _, watch := range w.watches {
			s := watch.stats()
			text := ""
			if s.Err != nil {
				text = s.Err.Error()
			}
			if text != reported[s.Name] {
				reported[s.Name] = text
				w.cfg.OnProblem(s)
			}
		}
	}
}

// Stats describes how current a [Watcher] is.
type Stats struct {
	// Synced is true once all Watches have completed their first list.
	Synced bool

	// Age is the largest age of the Watches.
	Age time.Duration

	// Watches are the watches that a State is built from.
	Watches []WatchStats

	// Services is the watch on all Services, without which dnsguard still works. It is zero if that
	// watch is not enabled.
	Services WatchStats
}

// WatchStats describes one watch.
type WatchStats struct {
	Name   string // the resource and selection, for messages
	Synced bool
	Age    time.Duration // for how long it has been unsynced, failing or reconnecting; otherwise 0
	Err    error         // why the watch is failing, or nil
}

// Stats returns the current state of the watches.
func (w *Watcher) Stats() Stats {
	s := Stats{Synced: true}
	for _, watch := range w.watches {
		one := watch.stats()
		if watch == w.allServices {
			s.Services = one
			continue
		}
		s.Synced = s.Synced && one.Synced
		s.Age = max(s.Age, one.Age)
		s.Watches = append(s.Watches, one)
	}
	return s
}

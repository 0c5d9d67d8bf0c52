package kube

import (
	"context"
	"reflect"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/labels"
)

// Config says what is watched, and who is told.
type Config struct {
	// Source is an [API] or a [File].
	Source Source

	// Services are guarded: they and their EndpointSlices are watched.
	Services []Name

	// DNSService is the cluster's DNS Service.
	DNSService Name

	// NodeName is the node whose Pods are watched. If it is empty, neither Pods nor
	// Namespaces are.
	NodeName string

	// OnChange takes each new state. It is never called twice at the same
	// time, nor after Run has returned. What happens while it runs is one
	// change to the next call.
	OnChange func(*State)

	// OnProblem is told when a watch does not get on, and, with a nil Err,
	// when it does again, under the same conditions.
	OnProblem func(Problem)
}

// Problem is what keeps a watch from getting on. What it has brought before
// stays in force.
type Problem struct {
	Watch string // as in [WatchStats]
	Err   error
}

// Source is where objects come from.
type Source interface {
	// follow starts to keep the watches up to date, until ctx ends.
	follow(ctx context.Context, watches []*watch)
}

// Watcher follows a source. [Watcher.Run] does the work; Stats is safe for
// concurrent use at any time.
type Watcher struct {
	cfg        Config
	services   map[Name]*watch // each of one object
	slices     map[Name]*watch // by Service
	pods       *watch          // nil: not wanted
	namespaces *watch          // nil: not wanted
	watches    []*watch        // all of them
	changed    chan struct{}   // capacity 1
}

// New makes a watcher. It reads nothing before [Watcher.Run].
func New(c Config) *Watcher {
	w := &Watcher{cfg: c, services: map[Name]*watch{}, slices: map[Name]*watch{}, changed: make(chan struct{}, 1)}
	for _, n := range append(slices.Clone(c.Services), c.DNSService) {
		if w.services[n] == nil {
			w.services[n] = w.add(&watch{
				name: "services " + n.String(), kind: new(corev1.Service), resource: "services",
				namespace: n.Namespace, fields: fields.Set{"metadata.name": n.Name},
			})
			w.slices[n] = w.add(&watch{
				name: "endpointslices of " + n.String(), kind: new(discoveryv1.EndpointSlice), resource: "endpointslices",
				namespace: n.Namespace, labels: labels.Set{discoveryv1.LabelServiceName: n.Name},
			})
		}
	}
	if c.NodeName != "" {
		w.pods = w.add(&watch{
			name: "pods of node " + c.NodeName, kind: new(corev1.Pod), resource: "pods",
			fields: fields.Set{"spec.nodeName": c.NodeName},
		})
		w.namespaces = w.add(&watch{name: "namespaces", kind: new(corev1.Namespace), resource: "namespaces"})
	}
	return w
}

func (w *Watcher) add(added *watch) *watch {
	added.changed, added.heard = w.changed, time.Now()
	w.watches = append(w.watches, added)
	return added
}

// Run watches until ctx ends. It must be called once.
func (w *Watcher) Run(ctx context.Context) {
	w.cfg.Source.follow(ctx, w.watches)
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
		for _, s := range w.Stats().Watches {
			text := ""
			if s.Err != nil {
				text = s.Err.Error()
			}
			if text != reported[s.Name] {
				reported[s.Name] = text
				w.cfg.OnProblem(Problem{Watch: s.Name, Err: s.Err})
			}
		}
	}
}

// Stats is how fresh a [Watcher]'s state is.
type Stats struct {
	// Synced tells whether everything has been read once.
	Synced bool

	// Age is the time since the source was last heard, for the watch that has
	// been silent longest: since the beginning if it never was. It does not
	// exceed about a minute while all is well.
	Age time.Duration

	Watches []WatchStats
}

// WatchStats is how one watch is faring.
type WatchStats struct {
	Name   string // for people: the kind and what is watched of it
	Synced bool
	Age    time.Duration
	Err    error // why it does not get on at present, or nil
}

// Stats tells how fresh the state is.
func (w *Watcher) Stats() Stats {
	s := Stats{Synced: true}
	for _, watch := range w.watches {
		one := watch.stats()
		s.Synced = s.Synced && one.Synced
		s.Age = max(s.Age, one.Age)
		s.Watches = append(s.Watches, one)
	}
	return s
}

package kube

import (
	"cmp"
	"maps"
	"reflect"
	"slices"
	"sync"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"

	"github.com/dnsguard/dnsguard/internal/util/wakeup"
)

// maxInterruption is how long a watch may be interrupted before it counts as lost. A routine
// reconnect takes one round trip; after an error, client-go backs off for at least 0.8 s.
const maxInterruption = time.Second

// watch holds a selection of objects of one kind. A single goroutine writes the objects.
type watch struct {
	name      string     // for messages
	kind      object     // an empty object of the kind
	resource  string     // the kind's name in API paths
	namespace string     // empty selects all
	fields    fields.Set // metadata.name or spec.nodeName
	labels    labels.Set
	summarize func(runtime.Object) any // returns what to keep of an object; nil keeps all of it
	onChange  func(Name)               // if set, receives the changes instead of the Watcher
	onLost    func()                   // if set, is called when an interruption reaches maxInterruption
	changed   chan<- struct{}          // wakes the Watcher

	// relistPhase, in [0, 1), is this node's place in the period over which nodes relist. It is 0
	// for the small watches, which the conntrack guard and the off switch depend on.
	relistPhase float64

	mu          sync.Mutex
	objects     map[Name]any // nil until the first list
	err         error        // why the watch is failing, or nil
	interrupted bool         // between one event stream and the next
	lastCurrent time.Time    // when the watch stopped being current; initially the creation time
	lastFailure time.Time    // when an error was last reported
	lost        *time.Timer  // calls onLost for the latest interruption; may be nil
}

// current reports whether changes reach the watch as they happen. The caller holds w.mu.
//
// Silence is no sign of failure: bookmarks are optional, and the API server sends none without its
// watch cache. client-go closes a dead connection within 45 s, by HTTP/2 pings, which ends the
// stream.
func (w *watch) current() bool { return w.objects != nil && w.err == nil && !w.interrupted }

// setState applies a change that may affect current. The caller holds w.mu.
func (w *watch) setState(change func()) {
	wasCurrent := w.current()
	change()
	isCurrent := w.current()

	switch {
	case wasCurrent && !isCurrent:
		w.lastCurrent = time.Now()
		if w.onLost != nil {
			w.lost = time.AfterFunc(maxInterruption, w.onLost)
		}
	case isCurrent && w.lost != nil:
		w.lost.Stop()
	}
}

// setInterrupted records the end or the start of an event stream.
func (w *watch) setInterrupted(interrupted bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.setState(func() { w.interrupted = interrupted })
}

// record summarizes an object, unless it is a record already.
func (w *watch) record(o any) *record {
	if r, ok := o.(*record); ok {
		return r
	}
	if w.summarize == nil {
		return &record{name: nameOf(o), value: o}
	}
	return &record{name: nameOf(o), value: w.summarize(o.(runtime.Object))}
}

// update adds, modifies or deletes one object, after the first replace.
func (w *watch) update(r *record) {
	w.mu.Lock()
	old := w.objects[r.name]
	if r.value == nil {
		delete(w.objects, r.name)
	} else {
		w.objects[r.name] = r.value
	}
	w.mu.Unlock()
	w.notify(r.name, old, r.value)
}

// replace sets all objects from a list.
func (w *watch) replace(objects []any) {
	next := make(map[Name]any, len(objects))
	for _, o := range objects {
		r := w.record(o)
		next[r.name] = r.value
	}

	w.mu.Lock()
	old := w.objects
	w.setState(func() {
		w.objects = next
		w.err = nil
		w.interrupted = false
	})
	w.mu.Unlock()
	w.wake()

	if old == nil {
		return // the first list is not reported as changes
	}
	for name, value := range next {
		w.notify(name, old[name], value)
		delete(old, name)
	}
	for name, value := range old {
		w.notify(name, value, nil)
	}
}

func (w *watch) notify(name Name, before, after any) {
	switch {
	case reflect.DeepEqual(before, after):
	case w.onChange != nil:
		w.onChange(name)
	default:
		w.wake()
	}
}

// report records the outcome of a contact with the API server.
func (w *watch) report(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if err != nil {
		w.lastFailure = time.Now()
	}
	if err != nil || w.err != nil {
		w.setState(func() { w.err = err })
		w.wake()
	}
}

func (w *watch) wake() {
	wakeup.Signal(w.changed)
}

func (w *watch) stats() WatchStats {
	w.mu.Lock()
	defer w.mu.Unlock()
	s := WatchStats{Name: w.name, Synced: w.objects != nil, Err: w.err}
	if !w.current() {
		s.Age = time.Since(w.lastCurrent)
	}
	return s
}

// read returns a watch's objects or summaries, sorted by name, and whether it has synced.
func read[O any](w *watch) (objects []O, synced bool) {
	if w == nil {
		return nil, false
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, name := range slices.SortedFunc(maps.Keys(w.objects), Name.compare) {
		objects = append(objects, w.objects[name].(O))
	}
	return objects, w.objects != nil
}

// Name is the namespace and name of an object. Namespaces have no namespace.
type Name struct {
	Namespace string
	Name      string
}

func nameOf(o any) Name {
	m := o.(metav1.Object)
	return Name{Namespace: m.GetNamespace(), Name: m.GetName()}
}

// String returns namespace/name.
func (n Name) String() string { return n.Namespace + "/" + n.Name }

func (n Name) compare(o Name) int {
	return cmp.Or(cmp.Compare(n.Namespace, o.Namespace), cmp.Compare(n.Name, o.Name))
}

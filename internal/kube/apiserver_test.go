package kube

import (
	"context"
	"crypto/tls"
	"errors"
	"maps"
	"net"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/apimachinery/pkg/runtime/serializer/streaming"
	apiwatch "k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/rest"
)

// apiServer is a fake API server with lists, streaming lists, watches, selectors,
// resource versions, bookmarks and 410 Gone. It uses in-memory pipes, so it works with
// synctest.
type apiServer struct {
	t      *testing.T
	codecs serializer.CodecFactory
	server *http.Server
	conns  chan net.Conn

	// Faults; set them through configure. The zero values give a healthy server.
	mu          sync.Mutex
	down        bool                                // refuses connections
	refuse      func(*http.Request) *metav1.Status  // answers with an error
	hang        func(*http.Request) <-chan struct{} // delays the response until the channel closes
	noWatchList bool                                // rejects streaming lists
	noBookmarks bool

	tls       *tls.Config // if set before the first request, clients use HTTPS
	blackHole atomic.Bool // discards all traffic, and closes no connection

	version  int64
	oldest   int64 // older resource versions are compacted
	objects  map[key]runtime.Object
	history  []change
	changed  chan struct{} // closed at each change
	open     map[net.Conn]bool
	requests []request
	dials    []time.Time
}

type key struct {
	resource string
	name     Name
}

type change struct {
	version int64
	what    apiwatch.EventType
	key     key
	object  runtime.Object
}

type request struct {
	at     time.Time
	path   string
	query  url.Values
	header http.Header
	proto  string
}

func (r request) isWatch() bool { return r.query.Get("watch") != "" }

// startAPI starts a server that ends with the test.
func startAPI(t *testing.T) *apiServer {
	a := &apiServer{
		t:       t,
		codecs:  serializer.NewCodecFactory(newScheme()),
		conns:   make(chan net.Conn),
		changed: make(chan struct{}),
		version: 100,
		objects: map[key]runtime.Object{},
		open:    map[net.Conn]bool{},
	}
	a.server = &http.Server{Handler: a}
	var serving sync.WaitGroup
	serving.Go(func() {
		if err := a.server.Serve(a); !errors.Is(err, http.ErrServerClosed) {
			t.Errorf("serve: %v", err)
		}
	})
	t.Cleanup(func() {
		a.disconnect()
		a.server.Close()
		serving.Wait()
	})
	return a
}

// config returns a client configuration for the server.
func (a *apiServer) config() *rest.Config {
	c := &rest.Config{
		Host:      "http://api.test",
		Dial:      a.dial,
		Proxy:     http.ProxyURL(nil), // ignore HTTP_PROXY and HTTPS_PROXY
		UserAgent: "dnsguard/test",
	}
	if a.tls != nil {
		c.Host = "https://api.test"
		c.Insecure = true
	}
	return c
}

func (a *apiServer) dial(ctx context.Context, network, _ string) (net.Conn, error) {
	a.mu.Lock()
	down := a.down
	a.dials = append(a.dials, time.Now())
	a.mu.Unlock()
	if down {
		return nil, &net.OpError{
			Op:   "dial",
			Net:  network,
			Addr: &net.TCPAddr{IP: net.IPv4(10, 96, 0, 1), Port: 443},
			Err:  os.NewSyscallError("connect", syscall.ECONNREFUSED),
		}
	}
	client, server := net.Pipe()
	if a.tls != nil {
		server = tls.Server(server, a.tls)
	}
	select {
	case <-ctx.Done():
		return nil, ctx.Err()
	case a.conns <- server:
	}
	return lossyConn{Conn: client, drop: &a.blackHole}, nil
}

// lossyConn discards the data in both directions while drop is set.
type lossyConn struct {
	net.Conn
	drop *atomic.Bool
}

func (c lossyConn) Read(b []byte) (int, error) {
	for {
		if n, err := c.Conn.Read(b); err != nil || !c.drop.Load() {
			return n, err
		}
	}
}

func (c lossyConn) Write(b []byte) (int, error) {
	if c.drop.Load() {
		return len(b), nil
	}
	return c.Conn.Write(b)
}

// Accept implements [net.Listener].
func (a *apiServer) Accept() (net.Conn, error) {
	c, ok := <-a.conns
	if !ok {
		return nil, net.ErrClosed
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.open[c] = true
	return c, nil
}

// Close implements [net.Listener].
func (a *apiServer) Close() error {
	close(a.conns)
	return nil
}

// Addr implements [net.Listener].
func (a *apiServer) Addr() net.Addr { return &net.TCPAddr{} }

// configure calls change with the lock held.
func (a *apiServer) configure(change func()) {
	a.mu.Lock()
	defer a.mu.Unlock()
	change()
}

// disconnect closes all connections.
func (a *apiServer) disconnect() {
	a.mu.Lock()
	defer a.mu.Unlock()
	for c := range a.open {
		c.Close()
	}
	clear(a.open)
}

// takeRequests returns the requests since its last call.
func (a *apiServer) takeRequests() []request {
	a.mu.Lock()
	defer a.mu.Unlock()
	rs := a.requests
	a.requests = nil
	return rs
}

func keyOf(o runtime.Object) key {
	k := key{name: nameOf(o)}
	switch o.(type) {
	case *corev1.Service:
		k.resource = "services"
	case *corev1.Pod:
		k.resource = "pods"
	case *corev1.Namespace:
		k.resource = "namespaces"
	case *discoveryv1.EndpointSlice:
		k.resource = "endpointslices"
	}
	return k
}

// put creates or changes objects.
func (a *apiServer) put(objects ...runtime.Object) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, o := range objects {
		o = o.DeepCopyObject()
		k := keyOf(o)
		what := apiwatch.Modified
		if _, exists := a.objects[k]; !exists {
			what = apiwatch.Added
		}
		a.objects[k] = o
		a.change(what, k, o)
	}
}

// remove deletes objects.
func (a *apiServer) remove(objects ...runtime.Object) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, o := range objects {
		k := keyOf(o)
		last := a.objects[k].DeepCopyObject()
		delete(a.objects, k)
		a.change(apiwatch.Deleted, k, last)
	}
}

func (a *apiServer) change(what apiwatch.EventType, k key, o runtime.Object) {
	a.version++
	o.(metav1.Object).SetResourceVersion(strconv.FormatInt(a.version, 10))
	a.history = append(a.history, change{version: a.version, what: what, key: k, object: o})
	close(a.changed)
	a.changed = make(chan struct{})
}

// compact expires all existing resource versions.
func (a *apiServer) compact() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.version++
	a.oldest = a.version
	a.history = nil
}

// ServeHTTP implements [http.Handler].
func (a *apiServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	q := r.URL.Query()
	a.mu.Lock()
	a.requests = append(a.requests, request{
		at:     time.Now(),
		path:   r.URL.Path,
		query:  q,
		header: r.Header.Clone(),
		proto:  r.Proto,
	})
	refuse := a.refuse
	hang := a.hang
	noWatchList := a.noWatchList
	a.mu.Unlock()

	gv, namespace, resource := parsePath(r.URL.Path)
	out := a.output(w, r, gv)
	if hang != nil {
		if until := hang(r); until != nil {
			select {
			case <-until:
			case <-r.Context().Done():
				return
			}
		}
	}
	if refuse != nil {
		if status := refuse(r); status != nil {
			out.fail(status)
			return
		}
	}
	if noWatchList && q.Get("sendInitialEvents") != "" {
		out.fail(&apierrors.NewInvalid(schema.GroupKind{Group: "meta.k8s.io", Kind: "ListOptions"}, "", nil).ErrStatus)
		return
	}

	wanted, err := selected(resource, namespace, q)
	if err != nil {
		out.fail(&apierrors.NewBadRequest(err.Error()).ErrStatus)
		return
	}
	if q.Get("watch") != "" {
		// Since Go 1.27, a client that closes an HTTP/1 body drains it to reuse the connection. That
		// waits for a mutex which the watch's reader holds, and so stops synctest's clock.
		if r.ProtoMajor == 1 {
			w.Header().Set("Connection", "close")
		}
		a.watch(r.Context(), out, q, resource, wanted)
		return
	}
	a.list(out, resource, wanted)
}

// parsePath splits the URL path of a collection. namespace is empty for all namespaces.
func parsePath(path string) (gv schema.GroupVersion, namespace, resource string) {
	gv = corev1.SchemeGroupVersion
	resource = strings.TrimPrefix(path, "/api/v1/")
	if rest, ok := strings.CutPrefix(path, "/apis/discovery.k8s.io/v1/"); ok {
		gv = discoveryv1.SchemeGroupVersion
		resource = rest
	}
	if rest, ok := strings.CutPrefix(resource, "namespaces/"); ok {
		namespace, resource, _ = strings.Cut(rest, "/")
	}
	return gv, namespace, resource
}

// selected returns a predicate for the objects that a request selects.
func selected(resource, namespace string, q url.Values) (func(runtime.Object) bool, error) {
	byField, err := fields.ParseSelector(q.Get("fieldSelector"))
	if err != nil {
		return nil, err
	}
	byLabel, err := labels.Parse(q.Get("labelSelector"))
	if err != nil {
		return nil, err
	}
	return func(o runtime.Object) bool {
		m := o.(metav1.Object)
		k := keyOf(o)
		f := fields.Set{"metadata.name": m.GetName()}
		if p, ok := o.(*corev1.Pod); ok {
			f["spec.nodeName"] = p.Spec.NodeName
		}
		return k.resource == resource && (namespace == "" || namespace == k.name.Namespace) &&
			byField.Matches(f) && byLabel.Matches(labels.Set(m.GetLabels()))
	}, nil
}

func (a *apiServer) list(out *output, resource string, wanted func(runtime.Object) bool) {
	list := map[string]runtime.Object{
		"services":       &corev1.ServiceList{},
		"pods":           &corev1.PodList{},
		"namespaces":     &corev1.NamespaceList{},
		"endpointslices": &discoveryv1.EndpointSliceList{},
	}[resource]
	a.mu.Lock()
	items := a.current(wanted)
	version := a.version
	a.mu.Unlock()
	if err := meta.SetList(list, items); err != nil {
		a.t.Errorf("list: %v", err)
	}
	list.(metav1.ListInterface).SetResourceVersion(strconv.FormatInt(version, 10))
	out.object(http.StatusOK, list)
}

// current returns the selected objects. The caller holds the lock.
func (a *apiServer) current(wanted func(runtime.Object) bool) []runtime.Object {
	var items []runtime.Object
	for _, o := range slices.SortedFunc(maps.Values(a.objects), func(x, y runtime.Object) int {
		return keyOf(x).name.compare(keyOf(y).name)
	}) {
		if wanted(o) {
			items = append(items, o)
		}
	}
	return items
}

// bookmarkInterval matches kube-apiserver.
const bookmarkInterval = time.Minute

func (a *apiServer) watch(
	ctx context.Context, out *output, q url.Values, resource string, wanted func(runtime.Object) bool,
) {
	version, _ := strconv.ParseInt(q.Get("resourceVersion"), 10, 64)
	seconds, err := strconv.Atoi(q.Get("timeoutSeconds"))
	if err != nil {
		a.t.Errorf("watch without a timeout: %v", q)
	}
	ctx, cancel := context.WithTimeout(ctx, time.Duration(seconds)*time.Second)
	defer cancel()

	a.mu.Lock()
	tooOld := version != 0 && version < a.oldest && !q.Has("sendInitialEvents") // a list may be newer
	a.mu.Unlock()
	if tooOld {
		out.event(apiwatch.Error, &apierrors.NewResourceExpired("too old resource version").ErrStatus)
		return
	}
	if q.Get("sendInitialEvents") == "true" {
		a.mu.Lock()
		items := a.current(wanted)
		version = a.version
		a.mu.Unlock()
		for _, o := range items {
			out.event(apiwatch.Added, o)
		}
		out.event(apiwatch.Bookmark, bookmark(resource, version, true))
	} else {
		out.flush()
	}

	ticker := time.NewTicker(bookmarkInterval)
	defer ticker.Stop()
	for {
		a.mu.Lock()
		events := slices.Clone(a.history)
		changed := a.changed
		noBookmarks := a.noBookmarks
		a.mu.Unlock()
		for _, c := range events {
			if c.version > version {
				version = c.version
				if wanted(c.object) {
					out.event(c.what, c.object)
				}
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-ticker.C:
			if !noBookmarks {
				out.event(apiwatch.Bookmark, bookmark(resource, version, false))
			}
		}
	}
}

func bookmark(resource string, version int64, initial bool) runtime.Object {
	var o runtime.Object
	switch resource {
	case "services":
		o = &corev1.Service{}
	case "pods":
		o = &corev1.Pod{}
	case "namespaces":
		o = &corev1.Namespace{}
	default:
		o = &discoveryv1.EndpointSlice{}
	}
	m := o.(metav1.Object)
	m.SetResourceVersion(strconv.FormatInt(version, 10))
	if initial {
		m.SetAnnotations(map[string]string{metav1.InitialEventsAnnotationKey: "true"})
	}
	return o
}

// output writes objects in the requested encoding.
type output struct {
	t      *testing.T
	w      http.ResponseWriter
	codecs serializer.CodecFactory
	gv     schema.GroupVersion
	info   runtime.SerializerInfo
	stream streaming.Encoder // nil before the first event
}

func (a *apiServer) output(w http.ResponseWriter, r *http.Request, gv schema.GroupVersion) *output {
	first, _, _ := strings.Cut(r.Header.Get("Accept"), ",")
	info, ok := runtime.SerializerInfoForMediaType(a.codecs.SupportedMediaTypes(), first)
	if !ok {
		a.t.Errorf("Accept %q", r.Header.Get("Accept"))
	}
	return &output{t: a.t, w: w, codecs: a.codecs, gv: gv, info: info}
}

func (o *output) encode(obj runtime.Object, with runtime.Serializer) []byte {
	// The encoder modifies the object, which other requests share.
	b, err := runtime.Encode(o.codecs.EncoderForVersion(with, o.gv), obj.DeepCopyObject())
	if err != nil {
		o.t.Errorf("encode %T: %v", obj, err)
	}
	return b
}

func (o *output) object(code int, obj runtime.Object) {
	o.w.Header().Set("Content-Type", o.info.MediaType)
	o.w.WriteHeader(code)
	o.w.Write(o.encode(obj, o.info.Serializer))
}

func (o *output) fail(s *metav1.Status) { o.object(int(s.Code), s) }

// flush sends the header of a stream.
func (o *output) flush() {
	if o.stream == nil {
		o.w.Header().Set("Content-Type", o.info.MediaType+";stream=watch")
		frames := o.info.StreamSerializer.NewFrameWriter(o.w)
		o.stream = streaming.NewEncoder(frames, o.codecs.EncoderForVersion(o.info.StreamSerializer.Serializer, o.gv))
	}
	o.w.(http.Flusher).Flush()
}

func (o *output) event(what apiwatch.EventType, obj runtime.Object) {
	o.flush()
	raw := o.encode(obj, o.info.Serializer)
	event := &metav1.WatchEvent{Type: string(what), Object: runtime.RawExtension{Raw: raw}}
	_ = o.stream.Encode(event) // the client may have disconnected
	o.w.(http.Flusher).Flush()
}

// forbidden refuses requests for a resource as RBAC does.
func forbidden(resource string) func(*http.Request) *metav1.Status {
	return func(r *http.Request) *metav1.Status {
		if !strings.HasSuffix(r.URL.Path, "/"+resource) {
			return nil
		}
		err := apierrors.NewForbidden(schema.GroupResource{Resource: resource}, "", errors.New("not allowed"))
		return &err.ErrStatus
	}
}

package main

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/streaming/pkg/httpstream"
	"k8s.io/streaming/pkg/httpstream/spdy"
	"k8s.io/streaming/pkg/httpstream/wsstream"
)

// cluster is a fake API server. Its fields may be set until the first command runs.
type cluster struct {
	t     *testing.T
	pods  []*corev1.Pod
	nodes []metav1.PartialObjectMetadata
	// programs stand in for dnsguard, by the pod's name. They return the exit code.
	programs map[string]program
	// forbidden is a resource that the user may not access.
	forbidden string
	stalled   string // a pod for which exec gets no response
	// changed has the pods that change once they have been listed by label, by name. Nil means
	// deleted.
	changed map[string]*corev1.Pod
	// protocol is the only one that exec supports: a WebSocket subprotocol, or "spdy".
	protocol string
	// pageSize is the most items of a list's page; a server may return fewer than the limit.
	pageSize int

	byName map[string]*corev1.Pod // by namespace/name
	server *httptest.Server
	mu     sync.Mutex
	ran    []string // "NAMESPACE/POD: COMMAND", except for version
}

// process is one run of a program. args excludes the program's name.
type process struct {
	args           []string
	stdin          io.Reader
	stdout, stderr io.Writer
}

type program func(p process) int

// disconnect, as an exit code, closes the connection without one.
const disconnect = -1

func prints(code int, stdout, stderr string) program {
	return func(p process) int {
		io.WriteString(p.stdout, stdout)
		io.WriteString(p.stderr, stderr)
		return code
	}
}

func printsJSON(t *testing.T, v any) program {
	t.Helper()
	data, err := json.Marshal(v)
	if err != nil {
		t.Fatal(err)
	}
	return prints(0, string(data), "")
}

func newCluster(t *testing.T) *cluster {
	c := &cluster{
		t:        t,
		byName:   map[string]*corev1.Pod{},
		programs: map[string]program{},
		protocol: "v5.channel.k8s.io",
		pageSize: 2,
	}

	mux := http.NewServeMux()
	handle := func(pattern, resource string, h http.HandlerFunc) {
		mux.HandleFunc("/api/v1/"+pattern, c.authorize(resource, h))
	}
	handle("nodes", "nodes", func(w http.ResponseWriter, r *http.Request) { page(w, r, c.pageSize, c.nodes) })
	handle("pods", "pods", c.listPods)
	handle("namespaces/{namespace}/pods", "pods", c.listPods)
	handle("namespaces/{namespace}/pods/{name}", "pods", c.getPod)
	handle("namespaces/{namespace}/pods/{name}/exec", "pods/exec", c.exec)
	mux.HandleFunc("/apis/apps/v1/namespaces/restricted/daemonsets", func(w http.ResponseWriter, r *http.Request) {
		page(w, r, c.pageSize, []metav1.PartialObjectMetadata{{ObjectMeta: metav1.ObjectMeta{Name: "dnsguard"}}})
	})

	c.server = httptest.NewUnstartedServer(mux)
	c.server.EnableHTTP2 = true
	c.server.StartTLS()
	t.Cleanup(c.server.Close)
	return c
}

// authorize passes a request for a resource to h if the user may access it.
func (c *cluster) authorize(resource string, h http.HandlerFunc) http.HandlerFunc {
	verbs := map[string]string{http.MethodGet: "get", http.MethodPost: "create"}
	return func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.TLS != nil && r.Header.Get("Authorization") != "Bearer secret":
			fail(w, apierrors.NewUnauthorized("Unauthorized"))
		case resource == c.forbidden:
			cause := fmt.Errorf("User %q cannot %s resource %q", "u", verbs[r.Method], resource)
			fail(w, apierrors.NewForbidden(corev1.Resource("pods"), r.PathValue("name"), cause))
		default:
			h(w, r)
		}
	}
}

// withoutTLS saves the handshake of every exec, which would dominate a test with thousands of
// nodes. client-go then sends no credentials.
func (c *cluster) withoutTLS() {
	c.server = httptest.NewServer(c.server.Config.Handler)
	c.t.Cleanup(c.server.Close)
}

// run runs a command line with a kubeconfig whose context has the namespace "tenant".
func (c *cluster) run(line string) (code int, out, err string) {
	c.t.Helper()
	return runCLI(c.t, c.args(line)...)
}

func (c *cluster) args(line string) []string {
	const kubeconfig = `current-context: c
contexts: [{name: c, context: {cluster: c, user: u, namespace: tenant}}]
users: [{name: u, user: {token: secret}}]
clusters: [{name: c, cluster: {server: %q, insecure-skip-tls-verify: true}}]`
	path := writeFile(c.t, "kubeconfig", fmt.Sprintf(kubeconfig, c.server.URL))
	return append([]string{"--kubeconfig", path}, strings.Fields(line)...)
}

func (c *cluster) commands() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Sorted(slices.Values(c.ran))
}

func (c *cluster) addNode(name string, labels map[string]string) {
	c.nodes = append(c.nodes, metav1.PartialObjectMetadata{ObjectMeta: metav1.ObjectMeta{Name: name, Labels: labels}})
}

func (c *cluster) addPod(namespace, name, node string) *corev1.Pod {
	p := &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: name},
		Spec:       corev1.PodSpec{NodeName: node},
	}
	c.pods = append(c.pods, p)
	c.byName[namespace+"/"+name] = p
	return p
}

// addDaemon adds a node with a ready daemon, dnsguard-NODE. Its image is its version.
func (c *cluster) addDaemon(node string, run program) *corev1.Pod {
	c.addNode(node, nil)
	return c.addLookalike("kube-system", "dnsguard-"+node, node, run)
}

// addLookalike adds a ready pod with a daemon's label and containers, in any namespace.
func (c *cluster) addLookalike(namespace, name, node string, run program) *corev1.Pod {
	p := c.addPod(namespace, name, node)
	p.Labels = map[string]string{"app.kubernetes.io/name": "dnsguard"}
	p.Spec.HostNetwork = true
	p.Spec.Containers = []corev1.Container{{Name: "sidecar"}, {Name: "dnsguard"}}
	p.Status = corev1.PodStatus{
		Phase:             corev1.PodRunning,
		Conditions:        []corev1.PodCondition{{Type: corev1.PodReady, Status: corev1.ConditionTrue}},
		ContainerStatuses: []corev1.ContainerStatus{{Name: "dnsguard", ImageID: version}},
	}
	c.programs[name] = run
	return p
}

func (c *cluster) find(r *http.Request) *corev1.Pod {
	return c.byName[r.PathValue("namespace")+"/"+r.PathValue("name")]
}

func (c *cluster) getPod(w http.ResponseWriter, r *http.Request) {
	p := c.find(r)
	if p == nil {
		fail(w, apierrors.NewNotFound(corev1.Resource("pods"), r.PathValue("name")))
		return
	}
	json.NewEncoder(w).Encode(p)
}

func (c *cluster) listPods(w http.ResponseWriter, r *http.Request) {
	byLabel, _ := labels.Parse(r.FormValue("labelSelector"))
	byField := fields.ParseSelectorOrDie(r.FormValue("fieldSelector"))
	namespace := r.PathValue("namespace")

	selected := []*corev1.Pod{}
	for _, p := range c.pods {
		if namespace != "" && p.Namespace != namespace {
			continue
		}
		if later, ok := c.changed[p.Name]; ok && byLabel.Empty() {
			p = later
		}
		if p == nil {
			continue
		}
		podFields := fields.Set{"metadata.name": p.Name, "spec.nodeName": p.Spec.NodeName}
		if byLabel.Matches(labels.Set(p.Labels)) && byField.Matches(podFields) {
			selected = append(selected, p)
		}
	}
	page(w, r, c.pageSize, selected)
}

// page responds with the next size items.
func page[T any](w http.ResponseWriter, r *http.Request, size int, items []T) {
	if r.FormValue("limit") == "" {
		fail(w, apierrors.NewBadRequest("the list is not paginated"))
		return
	}

	from, _ := strconv.Atoi(r.FormValue("continue"))
	to := min(from+size, len(items))
	var meta metav1.ListMeta
	if to < len(items) {
		meta.Continue = strconv.Itoa(to)
	}
	json.NewEncoder(w).Encode(map[string]any{"metadata": meta, "items": items[from:to]})
}

func fail(w http.ResponseWriter, err *apierrors.StatusError) {
	s := err.Status()
	s.APIVersion = "v1"
	s.Kind = "Status"
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(int(s.Code))
	json.NewEncoder(w).Encode(s)
}

func (c *cluster) exec(w http.ResponseWriter, r *http.Request) {
	pod := c.find(r)
	q := r.URL.Query()
	wantWebSocket := c.protocol != "spdy"
	run := c.programs[pod.Name]
	switch {
	case q.Get("container") != "dnsguard":
		fail(w, apierrors.NewBadRequest("a container name must be specified"))
		return
	case pod.Name == c.stalled:
		<-c.t.Context().Done()
		return
	case run == nil:
		fail(w, apierrors.NewServiceUnavailable("error dialing backend: no route to host"))
		return
	case wsstream.IsWebSocketRequest(r) != wantWebSocket:
		http.Error(w, "the proxy does not support this upgrade", http.StatusBadRequest)
		return
	}

	streams, conn := c.upgrade(w, r)
	if conn == nil {
		return
	}
	defer conn.Close()

	if q["command"][1] == "version" {
		run = prints(0, fmt.Sprintf(`{"version": %q}`, pod.Status.ContainerStatuses[0].ImageID), "")
	} else {
		c.mu.Lock()
		c.ran = append(c.ran, pod.Namespace+"/"+pod.Name+": "+strings.Join(q["command"], " "))
		c.mu.Unlock()
	}

	code := run(process{
		args:   q["command"][1:],
		stdin:  streams["stdin"],
		stdout: streams["stdout"],
		stderr: streams["stderr"],
	})
	switch code {
	case disconnect:
	case 0:
		fmt.Fprint(streams["error"], `{"status": "Success"}`)
	default:
		fmt.Fprintf(streams["error"], `{"status": "Failure", "reason": "NonZeroExitCode", `+
			`"details": {"causes": [{"reason": "ExitCode", "message": "%d"}]}}`, code)
	}
}

// upgrade returns the streams of an exec request by their type. The connection is nil on failure.
func (c *cluster) upgrade(w http.ResponseWriter, r *http.Request) (map[string]io.ReadWriter, io.Closer) {
	if c.protocol == "spdy" {
		return upgradeSPDY(w, r)
	}

	channels := []wsstream.ChannelType{
		wsstream.ReadChannel, wsstream.WriteChannel, wsstream.WriteChannel, wsstream.WriteChannel,
	}
	conn := wsstream.NewConn(map[string]wsstream.ChannelProtocolConfig{c.protocol: {Binary: true, Channels: channels}})
	_, s, err := conn.Open(w, r)
	if err != nil {
		return nil, nil
	}
	return map[string]io.ReadWriter{"stdin": s[0], "stdout": s[1], "stderr": s[2], "error": s[3]}, conn
}

func upgradeSPDY(w http.ResponseWriter, r *http.Request) (map[string]io.ReadWriter, io.Closer) {
	if _, err := httpstream.Handshake(r, w, []string{"v4.channel.k8s.io"}); err != nil {
		return nil, nil
	}
	opened := make(chan httpstream.Stream, 3) // stdout, stderr and error
	conn := spdy.NewResponseUpgrader().UpgradeResponse(w, r, func(s httpstream.Stream, replied <-chan struct{}) error {
		go func() {
			<-replied
			opened <- s
		}()
		return nil
	})
	streams := map[string]io.ReadWriter{}
	for range cap(opened) {
		s := <-opened
		streams[s.Headers().Get(corev1.StreamType)] = s
	}
	return streams, conn
}

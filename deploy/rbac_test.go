//go:build linux

package deploy

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"

	"github.com/dnsguard/dnsguard/internal/config"
	"github.com/dnsguard/dnsguard/internal/kube"
)

// access holds the attributes of a request that RBAC evaluates.
type access struct {
	verb, group, resource string
	namespace             string // empty for all namespaces
	name                  string // from the field selector
}

func (a access) String() string {
	s := fmt.Sprintf("%s %s.%s", a.verb, a.resource, a.group)
	if a.name != "" {
		s += " " + a.name
	}
	if a.namespace != "" {
		s += " in " + a.namespace
	}
	return s
}

// accessOf parses a request like the API server's RequestInfo.
func accessOf(r *http.Request) (access, error) {
	parts := strings.Split(strings.Trim(r.URL.Path, "/"), "/")
	var a access
	switch {
	case len(parts) > 2 && parts[0] == "api":
		parts = parts[2:]
	case len(parts) > 3 && parts[0] == "apis":
		a.group = parts[1]
		parts = parts[3:]
	default:
		return a, fmt.Errorf("unexpected request for %s", r.URL)
	}
	if len(parts) == 3 && parts[0] == "namespaces" {
		a.namespace = parts[1]
		parts = parts[2:]
	}
	if len(parts) != 1 || r.Method != http.MethodGet {
		return a, fmt.Errorf("neither a list nor a watch: %s %s", r.Method, r.URL)
	}
	a.resource = parts[0]
	a.verb = "list"
	if r.URL.Query().Get("watch") != "" {
		a.verb = "watch"
	}
	selector, err := fields.ParseSelector(r.URL.Query().Get("fieldSelector"))
	if err != nil {
		return a, err
	}
	a.name, _ = selector.RequiresExactMatch("metadata.name")
	return a, nil
}

// grant is a single permission from a rule.
type grant struct {
	access

	role string
}

// grants returns all permissions in the rendered roles.
func grants(all objects) []grant {
	var out []grant
	add := func(role, namespace string, rules []rbacv1.PolicyRule) {
		for _, r := range rules {
			for _, a := range accessesOf(r, namespace) {
				out = append(out, grant{access: a, role: role})
			}
		}
	}
	for _, r := range ofType[*rbacv1.Role](all) {
		add("Role "+r.Namespace+"/"+r.Name, r.Namespace, r.Rules)
	}
	for _, r := range ofType[*rbacv1.ClusterRole](all) {
		add("ClusterRole "+r.Name, "", r.Rules)
	}
	return out
}

// accessesOf returns every combination that a rule allows.
func accessesOf(r rbacv1.PolicyRule, namespace string) []access {
	names := r.ResourceNames
	if len(names) == 0 {
		names = []string{""}
	}
	var all []access
	for _, group := range r.APIGroups {
		for _, resource := range r.Resources {
			for _, verb := range r.Verbs {
				for _, name := range names {
					a := access{verb: verb, group: group, resource: resource, namespace: namespace, name: name}
					all = append(all, a)
				}
			}
		}
	}
	return all
}

// allows reports whether the grant covers a request. An empty namespace or name matches
// any.
func (g grant) allows(a access) bool {
	return g.verb == a.verb && g.group == a.group && g.resource == a.resource &&
		(g.namespace == "" || g.namespace == a.namespace) && (g.name == "" || g.name == a.name)
}

// apiServer is a fake API server for an empty cluster that enforces the grants.
type apiServer struct {
	streams bool // supports streaming lists

	mu      sync.Mutex
	grants  []grant
	used    map[grant]bool
	refused []string
	strange []error
}

// authorize decides on a request, and records the grants that it uses or why it is refused.
func (s *apiServer) authorize(r *http.Request) (a access, allowed bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	a, err := accessOf(r)
	if err != nil {
		s.strange = append(s.strange, err)
		return a, false
	}
	for _, g := range s.grants {
		if g.allows(a) {
			s.used[g] = true
			allowed = true
		}
	}
	if !allowed {
		s.refused = append(s.refused, a.String())
	}
	return a, allowed
}

func (s *apiServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	a, allowed := s.authorize(r)
	initial := r.URL.Query().Get("sendInitialEvents") != ""
	switch {
	case !allowed:
		// The same message as the real API server's.
		message := fmt.Sprintf("%s is forbidden: User %q cannot %s resource %q in API group %q", a.resource,
			"system:serviceaccount:kube-system:dnsguard", a.verb, a.resource, a.group)
		if a.namespace != "" {
			message += fmt.Sprintf(" in the namespace %q", a.namespace)
		} else {
			message += " at the cluster scope"
		}
		status(w, http.StatusForbidden, metav1.StatusReasonForbidden, message)
	case initial && !s.streams:
		status(w, http.StatusUnprocessableEntity, metav1.StatusReasonInvalid, "sendInitialEvents: Forbidden: "+
			"sendInitialEvents is forbidden for watch unless the WatchList feature gate is enabled")
	case a.verb == "list":
		answer(w, http.StatusOK, map[string]any{
			"kind": kindOf(a.resource) + "List", "apiVersion": versionOf(a.group),
			"metadata": map[string]any{"resourceVersion": "1"}, "items": []any{},
		})
	default:
		answer(w, http.StatusOK, nil)
		if initial {
			event := map[string]any{"type": "BOOKMARK", "object": map[string]any{
				"kind": kindOf(a.resource), "apiVersion": versionOf(a.group),
				"metadata": map[string]any{
					"resourceVersion": "1", "annotations": map[string]any{metav1.InitialEventsAnnotationKey: "true"},
				},
			}}
			_ = json.NewEncoder(w).Encode(event) // the client disconnected
		}
		_ = http.NewResponseController(w).Flush()
		<-r.Context().Done()
	}
}

func status(w http.ResponseWriter, code int, reason metav1.StatusReason, message string) {
	answer(w, code, metav1.Status{
		TypeMeta: metav1.TypeMeta{Kind: "Status", APIVersion: "v1"},
		Status:   metav1.StatusFailure,
		Code:     int32(code),
		Reason:   reason,
		Message:  message,
	})
}

func answer(w http.ResponseWriter, code int, body any) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(code)
	if body != nil {
		_ = json.NewEncoder(w).Encode(body) // the client disconnected
	}
}

func kindOf(resource string) string {
	kinds := map[string]string{
		"services":       "Service",
		"endpointslices": "EndpointSlice",
		"pods":           "Pod",
		"namespaces":     "Namespace",
	}
	return kinds[resource]
}

func versionOf(group string) string {
	if group == "" {
		return "v1"
	}
	return group + "/v1"
}

// watch runs a kube.Watcher against s until the condition holds, and returns the
// problems that it reported.
func watch(
	t *testing.T, cfg *config.Config, s *apiServer, until func(kube.Stats, []kube.WatchStats) bool,
) []kube.WatchStats {
	t.Helper()
	s.used = map[grant]bool{}
	server := httptest.NewServer(s)
	defer server.Close()
	kubeconfig := filepath.Join(t.TempDir(), "kubeconfig")
	text := fmt.Sprintf(`
apiVersion: v1
kind: Config
current-context: c
clusters: [{name: c, cluster: {server: %q}}]
contexts: [{name: c, context: {cluster: c, user: u}}]
users: [{name: u, user: {}}]
`, server.URL)
	if err := os.WriteFile(kubeconfig, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	api, err := kube.NewAPI(kube.APIConfig{Kubeconfig: kubeconfig, Version: "test"})
	if err != nil {
		t.Fatal(err)
	}
	var mu sync.Mutex
	var problems []kube.WatchStats
	// The same configuration as in internal/agent.
	c := kube.Config{
		Source:          api,
		DNSService:      kube.Name(cfg.Kubernetes.DNSService),
		OnChange:        func(*kube.State) {},
		OnServiceChange: func(kube.Name) {},
		OnProblem: func(p kube.WatchStats) {
			mu.Lock()
			defer mu.Unlock()
			problems = append(problems, p)
		},
	}
	if cfg.Kubernetes.WatchPods {
		c.NodeName = "node-1"
	}
	w := kube.New(c)
	ctx, stop := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { w.Run(ctx) })
	defer running.Wait()
	defer stop()
	seen := func() []kube.WatchStats {
		mu.Lock()
		defer mu.Unlock()
		return slices.Clone(problems)
	}
	for deadline := time.Now().Add(time.Minute); !until(w.Stats(), seen()); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Errorf("after a minute: %+v, %v", w.Stats(), seen())
			break
		}
	}
	return seen()
}

// checkRequests checks that the roles grant exactly the permissions that dnsguard uses,
// with and without streaming lists.
func checkRequests(t *testing.T, cfg *config.Config, all objects) {
	t.Helper()
	if cfg.Kubernetes.Source != config.SourceAPI {
		return
	}
	used := map[grant]bool{}
	for _, streams := range []bool{true, false} {
		s := &apiServer{streams: streams, grants: grants(all)}
		// Wait for the watch that follows each list.
		watch(t, cfg, s, func(stats kube.Stats, problems []kube.WatchStats) bool {
			s.mu.Lock()
			defer s.mu.Unlock()
			watched := 0
			for g := range s.used {
				if g.verb == "watch" {
					watched++
				}
			}
			listed := len(s.used) - watched
			failed := len(problems)+len(s.refused)+len(s.strange) > 0
			synced := stats.Synced && stats.Services.Synced
			watching := streams || watched == listed
			return failed || (synced && watching)
		})
		s.mu.Lock()
		for _, a := range s.refused {
			t.Errorf("not allowed: %s", a)
		}
		for _, err := range s.strange {
			t.Error(err)
		}
		for g := range s.used {
			used[g] = true
		}
		s.mu.Unlock()
	}
	for _, g := range grants(all) {
		if !used[g] {
			t.Errorf("%s allows %s, which is never used", g.role, g)
		}
	}
}

// TestMissingPermission checks that the error names the verb, resource and scope.
func TestMissingPermission(t *testing.T) {
	all := decodeFile(t, "daemonset.yaml")
	cfg := configOf(t, all)
	have := grants(all)
	for _, resource := range []string{"services", "endpointslices", "pods", "namespaces"} {
		for _, verb := range []string{"list", "watch"} {
			t.Run(verb+" "+resource, func(t *testing.T) {
				// With streaming lists the verb list is never used.
				s := &apiServer{streams: verb == "watch", grants: slices.DeleteFunc(slices.Clone(have), func(g grant) bool {
					return g.resource == resource && g.verb == verb
				})}
				problems := watch(t, cfg, s, func(_ kube.Stats, p []kube.WatchStats) bool { return len(p) > 0 })
				if len(problems) == 0 || problems[0].Err == nil {
					t.Fatalf("%v", problems)
				}
				text := problems[0].Name + ": " + problems[0].Err.Error()
				if want := fmt.Sprintf("cannot %s resource %q", verb, resource); !strings.HasPrefix(text, resource) || !strings.Contains(text, want) {
					t.Errorf("no %q in %q", want, text)
				}
			})
		}
	}
}

//go:build linux

package agent

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/dnsguard/dnsguard/internal/finding"
	"github.com/dnsguard/dnsguard/internal/kube"
)

// startedWithAPI returns an agent that watches the API server at url, with one entry in upstreams.
func startedWithAPI(t *testing.T, url, upstream string) *agent {
	t.Helper()
	kubeconfig := filepath.Join(t.TempDir(), "kubeconfig")
	writeFile(t, kubeconfig, fmt.Sprintf(`
apiVersion: v1
kind: Config
current-context: c
contexts: [{name: c, context: {cluster: c, user: u}}]
clusters: [{name: c, cluster: {server: %q}}]
users: [{name: u, user: {token: t}}]
`, url))
	return started(t, fmt.Sprintf(`
upstreams: [%s]
intercept: {mode: none}
kubernetes: {kubeconfig: %q, nodeName: nod-1}
guard: {enabled: false}
`, upstream, kubeconfig))
}

// closedPort is an entry of upstreams that never responds.
const closedPort = "{servers: ['127.0.0.1:9']}"

// A missing RBAC permission is a readiness reason that names the resources, the remedy and the
// server's message.
func TestMissingPermission(t *testing.T) {
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		verb, resource := "list", path.Base(r.URL.Path)
		if r.URL.Query().Get("watch") != "" {
			verb = "watch"
		}
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(http.StatusForbidden)
		fmt.Fprintf(w, `{"kind":"Status","apiVersion":"v1","status":"Failure","reason":"Forbidden","code":403,"message":"%[2]s is forbidden: User \"system:serviceaccount:kube-system:dnsguard\" cannot %[1]s resource \"%[2]s\" in API group \"\""}`, verb, resource)
	}))
	defer api.Close()
	a := startedWithAPI(t, api.URL, closedPort)
	reason := regexp.MustCompile(`^watch-unsynced: dnsguard lacks an RBAC permission: grant its ServiceAccount list and watch on endpointslices, namespaces, pods, services; .* cannot (list|watch) resource "(services|pods|namespaces)"`)
	eventually(t, "the reason", func() bool {
		a.reportWatches()
		reasons, _ := a.conditions.Get()
		return slices.ContainsFunc(reasons, func(f finding.Finding) bool { return reason.MatchString(f.String()) })
	})
}

// The watches sync before the event loop has passed their objects to the guard and the resolver.
func TestNotReadyUntilListsAreApplied(t *testing.T) {
	api := httptest.NewServer(http.HandlerFunc(serveEmptyCluster))
	t.Cleanup(api.Close) // after the agent has ended its watches
	a := startedWithAPI(t, api.URL, closedPort)
	eventually(t, "the watches to sync", func() bool {
		stats := a.watcher.Stats()
		return stats.Synced && stats.Services.Synced
	})

	for _, step := range []struct {
		applied      string
		state        kube.State
		wantUnsynced bool
	}{
		{"nothing", kube.State{}, true},
		{"only the Service", kube.State{DNS: new(kube.DNSService)}, true},
		{"all lists", kube.State{DNS: new(kube.DNSService), Listed: true}, false},
	} {
		if err := a.handleCluster(&step.state); err != nil {
			t.Fatal(err)
		}
		a.reportWatches()
		if got := a.conditions.Has(finding.WatchUnsynced); got != step.wantUnsynced {
			t.Errorf("%s applied: watch-unsynced is %v, want %v", step.applied, got, step.wantUnsynced)
		}
	}
}

// serveEmptyCluster is an API server without objects, and without streaming lists.
func serveEmptyCluster(w http.ResponseWriter, r *http.Request) {
	lists := map[string]string{
		"services":       `{"apiVersion":"v1","kind":"ServiceList"}`,
		"pods":           `{"apiVersion":"v1","kind":"PodList"}`,
		"namespaces":     `{"apiVersion":"v1","kind":"NamespaceList"}`,
		"endpointslices": `{"apiVersion":"discovery.k8s.io/v1","kind":"EndpointSliceList"}`,
	}
	w.Header().Set("Content-Type", "application/json")
	switch query := r.URL.Query(); {
	case query.Has("sendInitialEvents"):
		w.WriteHeader(http.StatusUnprocessableEntity)
	case query.Has("watch"):
		_ = http.NewResponseController(w).Flush()
		<-r.Context().Done()
	default:
		fmt.Fprint(w, lists[path.Base(r.URL.Path)])
	}
}

// A deleted DNS Service keeps its last ClusterIPs. The environment counts only if it
// never existed. The addresses are on loopback, because the agent sends health checks to them.
func TestServiceDeleted(t *testing.T) {
	a := startedWithAPI(t, "https://127.0.0.1:1", closedPort)
	check := func(what string, state *kube.State, want ...string) {
		t.Helper()
		if err := a.applyCluster(state); err != nil {
			t.Fatal(err)
		}
		var got []string
		for _, ip := range a.settings.Service {
			got = append(got, ip.String())
		}
		if !slices.Equal(got, want) {
			t.Errorf("%s: %q, want %q", what, got, want)
		}
	}
	present := func(texts ...string) *kube.State {
		s := &kube.State{DNS: new(kube.DNSService)}
		for _, text := range texts {
			s.DNS.ClusterIPs = append(s.DNS.ClusterIPs, netip.MustParseAddr(text))
		}
		return s
	}
	gone := present()
	gone.DNSMissing = true
	check("never there", gone)
	t.Setenv("KUBE_DNS_SERVICE_HOST", "127.96.0.10")
	check("never existed, address in the environment", gone, "127.96.0.10")
	for _, addrs := range [][]string{{"127.96.0.99", "::1"}, {"127.96.0.7"}} {
		check("there", present(addrs...), addrs...)
		check("deleted", gone, addrs...)
		check("still deleted", gone, addrs...)
	}
}

// A missing or wrong node name is detected.
func TestNodeProblem(t *testing.T) {
	local := []netip.Addr{netip.MustParseAddr("192.0.2.7"), netip.MustParseAddr("2001:db8::7")}
	pods := func(texts ...string) map[netip.Addr]kube.Client {
		m := map[netip.Addr]kube.Client{}
		for _, text := range texts {
			m[netip.MustParseAddr(text)] = kube.Client{}
		}
		return m
	}
	for name, tt := range map[string]struct {
		node string
		pods map[netip.Addr]kube.Client
		own  []netip.Addr
		want string // a substring, or empty for no problem
	}{
		"no name":                 {"", nil, nil, "kubernetes.nodeName and $NODE_NAME are empty"},
		"no pod":                  {"nod-1", pods(), local, `no pod is on node "nod-1"`},
		"another node's":          {"nod-1", pods("10.0.1.2", "192.0.2.8"), local, "has an address of this host"},
		"its own":                 {"nod-1", pods("10.0.1.2", "192.0.2.7"), local, ""},
		"correct node, IPv6":      {"nod-1", pods("2001:db8::7"), local, ""},
		"local addresses unknown": {"nod-1", pods("10.0.1.2"), nil, ""},
	} {
		got := nodeProblem(tt.node, tt.pods, tt.own)
		if tt.want == "" && got != "" || !strings.Contains(got, tt.want) {
			t.Errorf("%s: %q, want %q", name, got, tt.want)
		}
	}
}

// One failing watch must not hide another.
func TestUnsyncedWatches(t *testing.T) {
	forbidden := errors.New("services is forbidden")
	got := unsyncedWatches(kube.Stats{Watches: []kube.WatchStats{
		{Name: "services a/b", Err: forbidden},
		{Name: "services c/d", Synced: true, Err: forbidden},
		{Name: "endpointslices a/b"},
	}})
	if diff := cmp.Diff([]string{"services a/b: services is forbidden", "endpointslices a/b"}, got); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

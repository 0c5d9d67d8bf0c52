package kube

import (
	"context"
	"crypto/tls"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"

	"github.com/dnsguard/dnsguard/ctguard"
)

func TestAPIUpdates(t *testing.T) {
	withWatcher(t, onlyDNS, withDNS, func(t *testing.T, r *fixture) {
		r.wantEndpoints(t, "10.244.0.2:53, 10.244.0.3:53")
		if s := r.watcher.Stats(); !s.Synced {
			t.Errorf("not synced: %+v", s)
		}
		r.takeReports()

		// An update is reported without delay.
		r.put(dnsSlice("kube-dns-a", []string{"10.244.0.2", "10.244.0.3"}, func(s *discoveryv1.EndpointSlice) {
			s.Endpoints[1].Conditions.Terminating = new(true)
		}))
		synctest.Wait()
		r.wantEndpoints(t, "10.244.0.2:53, 10.244.0.3:53 terminating")
		if states, problems := r.takeReports(); states != 1 || problems != nil {
			t.Errorf("%d states, problems %q", states, problems)
		}

		// An irrelevant change is not reported.
		before := r.state()
		r.put(dnsSlice("kube-dns-a", []string{"10.244.0.2", "10.244.0.3"}, func(s *discoveryv1.EndpointSlice) {
			s.Annotations = map[string]string{"endpoints.kubernetes.io/last-change-trigger-time": "now"}
			s.Endpoints[1].Conditions.Terminating = new(true)
		}))
		// Neither are other Services.
		r.put(dnsService(func(s *corev1.Service) { s.Name = "other" }),
			dnsSlice("other-a", []string{"10.244.9.9"}, func(s *discoveryv1.EndpointSlice) {
				s.Labels[discoveryv1.LabelServiceName] = "other"
			}))
		synctest.Wait()
		if states, problems := r.takeReports(); states != 0 || problems != nil || r.state() != before {
			t.Errorf("an irrelevant update gave %d states, problems %q", states, problems)
		}

		r.remove(dnsSlice("kube-dns-a", nil))
		synctest.Wait()
		r.wantEndpoints(t, "")
		r.remove(dnsService())
		synctest.Wait()
		r.wantEndpoints(t, "no service")
		if !r.state().DNSMissing {
			t.Error("the deleted Service is not missing")
		}
		r.put(dnsService(), dnsSlice("kube-dns-b", []string{"10.244.0.7"}))
		synctest.Wait()
		r.wantEndpoints(t, "10.244.0.7:53")
		if r.state().DNSMissing {
			t.Error("the recreated Service is missing")
		}
	})
}

// TestAPIRequests checks the load that each node puts on the API server.
func TestAPIRequests(t *testing.T) {
	all := Config{
		DNSService: kubeDNS, NodeName: thisNode,
	}
	tests := []struct {
		name        string
		noWatchList bool
		// per watch: at the start, and when a watch ends
		start, rewatch []string
	}{
		{"streaming lists", false, []string{"stream"}, []string{"watch"}},
		{"a server without streaming lists", true, []string{"stream", "list", "watch"}, []string{"watch"}},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			prepare := func(a *apiServer) {
				withDNS(a)
				a.noWatchList = tt.noWatchList
			}
			withWatcher(t, all, prepare, func(t *testing.T, r *fixture) {
				wantRequests(t, "at the start", r.takeRequests(), tt.start)
				if _, problems := r.takeReports(); problems != nil {
					t.Errorf("problems %q", problems)
				}
				r.after(4*time.Minute + 59*time.Second)
				wantRequests(t, "within five minutes", r.takeRequests(), nil)
				// Each watch has timed out once by now.
				r.after(5 * time.Minute)
				wantRequests(t, "within ten minutes", r.takeRequests(), tt.rewatch)
				if states, problems := r.takeReports(); states != 0 || problems != nil {
					t.Errorf("%d states, problems %q", states, problems)
				}
			})
		})
	}
}

func wantRequests(t *testing.T, when string, rs []request, want []string) {
	t.Helper()
	got := map[string][]string{}
	for _, r := range rs {
		what := "list"
		switch {
		case r.query.Get("sendInitialEvents") == "true":
			what = "stream"
			if r.query.Get("resourceVersionMatch") != "NotOlderThan" {
				t.Errorf("streaming list not from the server's cache: %v", r.query)
			}
		case r.isWatch():
			what = "watch"
			if v := r.query.Get("resourceVersion"); v == "" || v == "0" {
				t.Errorf("watch from the beginning: %v", r.query)
			}
		default:
			if r.query.Get("resourceVersion") != "0" || r.query.Get("limit") != "500" {
				t.Errorf("list not from the server's cache, or unlimited: %v", r.query)
			}
		}
		if r.isWatch() && r.query.Get("allowWatchBookmarks") != "true" {
			t.Errorf("watch without bookmarks: %v", r.query)
		}
		if ua := r.header.Get("User-Agent"); ua != "dnsguard/test" {
			t.Errorf("User-Agent %q", ua)
		}
		id := r.path + "?" + r.query.Get("fieldSelector") + r.query.Get("labelSelector")
		got[id] = append(got[id], what)
	}
	all := []string{
		"/api/v1/namespaces/kube-system/services?metadata.name=kube-dns",
		"/apis/discovery.k8s.io/v1/namespaces/kube-system/endpointslices?kubernetes.io/service-name=kube-dns",
		"/api/v1/pods?spec.nodeName=" + thisNode,
		"/api/v1/namespaces?",
	}
	for _, id := range all {
		if !slices.Equal(got[id], want) {
			t.Errorf("%s: %s: %v, want %v", when, id, got[id], want)
		}
		delete(got, id)
	}
	if len(got) > 0 {
		t.Errorf("%s: unexpected: %v", when, slices.Collect(maps.Keys(got)))
	}
}

const (
	dnsServiceWatch = "services kube-system/kube-dns"
	dnsSliceWatch   = "endpointslices of kube-system/kube-dns"
	refusedText     = "dial tcp 10.96.0.1:443: connect: connection refused"
)

func TestAPIDownAtStart(t *testing.T) {
	prepare := func(a *apiServer) {
		withDNS(a)
		a.down = true
	}
	withWatcher(t, onlyDNS, prepare, func(t *testing.T, r *fixture) {
		wantProblems(t, r, dnsServiceWatch+": "+refusedText, dnsSliceWatch+": "+refusedText)
		r.after(time.Hour)
		if states, problems := r.takeReports(); states != 0 || problems != nil {
			t.Errorf("%d states without an API server, problems %q", states, problems)
		}
		if s := r.state(); s.Guard != nil || s.DNS != nil || s.DNSMissing {
			t.Errorf("state %+v before the first sync", s)
		}
		if s := r.watcher.Stats(); s.Synced || s.Age != time.Hour {
			t.Errorf("synced %v, age %v; want false and an hour", s.Synced, s.Age)
		}
		r.configure(func() {
			// Each of the two watches retries about every 14 s.
			if n := len(r.dials); n < 2*100 || n > 2*300 {
				t.Errorf("tried %d times in an hour", n)
			}
			slices.SortFunc(r.dials, time.Time.Compare)
			if n := len(slices.Compact(r.dials[2:])); n != len(r.dials)-2 {
				t.Errorf("%d of %d attempts without jitter", len(r.dials)-2-n, len(r.dials))
			}
			r.down = false
		})
		r.after(maxRecovery / 2) // the maximum backoff
		r.wantEndpoints(t, "10.244.0.2:53, 10.244.0.3:53")
		wantProblems(t, r, dnsServiceWatch+": recovered", dnsSliceWatch+": recovered")
	})
}

func TestAPIOutage(t *testing.T) {
	withWatcher(t, onlyDNS, withDNS, func(t *testing.T, r *fixture) {
		r.after(10 * time.Minute)
		// client-go relists if a watch ends within its first second. Start new ones and let
		// them age.
		r.disconnect()
		r.after(10 * time.Second)
		r.takeReports()
		r.takeRequests()
		r.configure(func() { r.down = true })
		r.disconnect()
		r.after(30 * time.Minute)
		wantProblems(t, r, dnsServiceWatch+": "+refusedText, dnsSliceWatch+": "+refusedText)
		r.wantEndpoints(t, "10.244.0.2:53, 10.244.0.3:53")
		s := r.watcher.Stats()
		if !s.Synced || s.Age < 30*time.Minute || s.Age > 31*time.Minute {
			t.Errorf("synced %v, age %v; want true and about half an hour", s.Synced, s.Age)
		}

		// The watches resume from their resource versions and receive the missed events.
		r.put(dnsSlice("kube-dns-a", []string{"10.244.0.4"}))
		r.configure(func() { r.down = false })
		r.after(time.Minute)
		r.wantEndpoints(t, "10.244.0.4:53")
		for _, req := range r.takeRequests() {
			if !req.isWatch() || req.query.Get("sendInitialEvents") != "" {
				t.Errorf("relisted: %s %v", req.path, req.query)
			}
		}
		wantProblems(t, r, dnsServiceWatch+": recovered", dnsSliceWatch+": recovered")
		if age := r.watcher.Stats().Age; age != 0 {
			t.Errorf("age %v", age)
		}
	})
}

// A watch is current for as long as its connection is alive, with or without bookmarks.
func TestAPISilent(t *testing.T) {
	https := httptest.NewTLSServer(nil) // for its certificate
	https.Close()
	c := onlyDNS
	c.OnServiceChange = func(Name) {}
	withWatcher(t, c, func(a *apiServer) {
		withDNS(a)
		a.noBookmarks = true
		a.tls = &tls.Config{Certificates: https.TLS.Certificates, NextProtos: []string{"h2"}}
	}, func(t *testing.T, r *fixture) {
		check := func(when string, want bool, minAge, maxAge time.Duration) {
			t.Helper()
			_, current := r.watcher.Service(kubeDNS)
			age, endpoints := r.watcher.Stats().Age, r.state().DNS.EndpointsCurrent
			if current != want || endpoints != want || age < minAge || age > maxAge {
				t.Fatalf("%s: Services current %v, endpoints current %v, age %v; want %v and %v to %v",
					when, current, endpoints, age, want, minAge, maxAge)
			}
		}
		for range 30 {
			r.after(time.Minute)
			check("healthy", true, 0, 0)
		}
		const detection = 45 * time.Second // client-go's idle time before a ping, and its timeout
		r.blackHole.Store(true)
		r.after(2 * time.Minute)
		check("black hole", false, 2*time.Minute-detection, 2*time.Minute)
		r.after(28 * time.Minute)
		check("lasting black hole", false, 30*time.Minute-detection, 30*time.Minute)
		r.blackHole.Store(false)
		r.after(2 * time.Minute)
		check("recovered", true, 0, 0)
	})
}

// A list alone does not keep a watch current.
func TestAPIWatchHangs(t *testing.T) {
	withWatcher(t, onlyDNS, func(a *apiServer) {
		withDNS(a)
		a.noWatchList = true
		a.hang = func(r *http.Request) <-chan struct{} {
			done := make(chan struct{})
			if q := r.URL.Query(); !q.Has("watch") || q.Has("sendInitialEvents") {
				close(done)
			}
			return done
		}
	}, func(t *testing.T, r *fixture) {
		r.after(5 * time.Minute)
		if s := r.watcher.Stats(); !s.Synced || s.Age != 5*time.Minute {
			t.Errorf("synced %v, age %v; want true and 5m", s.Synced, s.Age)
		}
	})
}

func TestAPIDisconnect(t *testing.T) {
	withWatcher(t, onlyDNS, withDNS, func(t *testing.T, r *fixture) {
		r.after(5 * time.Second)
		r.takeReports()
		r.disconnect()
		r.put(dnsSlice("kube-dns-a", []string{"10.244.0.5"}))
		r.after(2 * time.Second)
		r.wantEndpoints(t, "10.244.0.5:53")
		wantProblems(t, r)
	})
}

func TestAPIResourceExpired(t *testing.T) {
	withWatcher(t, onlyDNS, withDNS, func(t *testing.T, r *fixture) {
		r.after(5 * time.Second)
		r.takeReports()
		r.put(dnsSlice("kube-dns-a", []string{"10.244.0.6"}))
		synctest.Wait()
		r.configure(func() { r.down = true })
		r.disconnect()
		r.after(time.Second)
		// These events are compacted away, so only a relist finds the changes.
		r.remove(dnsSlice("kube-dns-a", nil))
		r.put(dnsSlice("kube-dns-b", []string{"10.244.0.8"}))
		r.compact()
		r.configure(func() { r.down = false })
		r.after(time.Minute)
		r.wantEndpoints(t, "10.244.0.8:53")
	})
}

func TestAPIForbidden(t *testing.T) {
	c := onlyDNS
	c.NodeName = thisNode
	prepare := func(a *apiServer) {
		withDNS(a)
		a.refuse = forbidden("pods")
	}
	withWatcher(t, c, prepare, func(t *testing.T, r *fixture) {
		r.after(time.Minute)
		// The other watches are not affected.
		r.wantEndpoints(t, "10.244.0.2:53, 10.244.0.3:53")
		wantProblems(t, r, "pods of node node1: pods is forbidden: not allowed")
		if s := r.watcher.Stats(); s.Synced {
			t.Error("synced without the pods")
		}
		if r.state().Clients != nil {
			t.Error("clients known without the pods")
		}
		r.takeRequests()
		r.after(time.Hour)
		if n := len(r.takeRequests()); n > 5*60*2 {
			t.Errorf("%d requests in an hour", n) // each attempt: stream, then list
		}
		r.configure(func() { r.refuse = nil })
		r.after(time.Minute)
		wantProblems(t, r, "pods of node node1: recovered")
		if s := r.state(); s.Clients == nil {
			t.Error("clients still not known")
		}
	})
}

// TestAPIUnresponsive uses a server that accepts requests and never responds.
func TestAPIUnresponsive(t *testing.T) {
	withWatcher(t, onlyDNS, func(a *apiServer) {
		withDNS(a)
		a.noWatchList = true
		a.hang = func(r *http.Request) <-chan struct{} { return make(chan struct{}) }
	}, func(t *testing.T, r *fixture) {
		r.after(time.Hour)
		if s := r.watcher.Stats(); s.Synced || s.Age != time.Hour {
			t.Errorf("synced %v, age %v", s.Synced, s.Age)
		}
		_, problems := r.takeReports()
		if len(problems) != 2 || !strings.Contains(problems[0], "no response") {
			t.Errorf("problems %q", problems)
		}
		r.configure(func() { r.hang = nil })
		r.after(20 * time.Minute)
		r.wantEndpoints(t, "10.244.0.2:53, 10.244.0.3:53")
	})
}

func TestAPISlow(t *testing.T) {
	withWatcher(t, onlyDNS, func(a *apiServer) {
		withDNS(a)
		a.hang = func(r *http.Request) <-chan struct{} {
			late := make(chan struct{})
			time.AfterFunc(30*time.Second, func() { close(late) })
			return late
		}
	}, func(t *testing.T, r *fixture) {
		r.wantEndpoints(t, "unknown")
		r.after(29 * time.Second)
		r.wantEndpoints(t, "unknown")
		r.after(time.Second)
		r.wantEndpoints(t, "10.244.0.2:53, 10.244.0.3:53")
		wantProblems(t, r)
	})
}

func TestAPIPods(t *testing.T) {
	c := onlyDNS
	c.NodeName = thisNode
	ip := netip.MustParseAddr("10.244.1.5")
	withWatcher(t, c, func(a *apiServer) {
		a.put(
			namespaceObject("shop", nil),
			runningPod("shop", "web", "10.244.1.5"),
			runningPod("shop", "elsewhere", "10.244.2.5", func(p *corev1.Pod) { p.Spec.NodeName = "node2" }),
		)
	}, func(t *testing.T, r *fixture) {
		s := r.state()
		if _, shop := s.Namespaces["shop"]; !shop || len(s.Clients) != 1 || s.Clients[ip].Namespace != "shop" || s.Clients[ip].Excluded() {
			t.Fatalf("clients %v, namespaces %v", s.Clients, s.Namespaces)
		}
		r.put(namespaceObject("shop", map[string]string{"dnsguard.io/intercept": "false"}))
		synctest.Wait()
		if s = r.state(); !s.Clients[ip].Excluded() {
			t.Errorf("clients %v", s.Clients)
		}
		r.remove(runningPod("shop", "web", ""))
		synctest.Wait()
		if s := r.state(); len(s.Clients) != 0 || s.Clients == nil {
			t.Error("a deleted pod is still known")
		}
	})
}

// A pod's own annotation applies even without access to Namespaces.
func TestAPINamespacesForbidden(t *testing.T) {
	c := onlyDNS
	c.NodeName = thisNode
	withWatcher(t, c, func(a *apiServer) {
		a.refuse = forbidden("namespaces")
		a.put(runningPod("shop", "web", "10.244.1.5", func(p *corev1.Pod) {
			p.Annotations = map[string]string{"dnsguard.io/intercept": "false"}
		}))
	}, func(t *testing.T, r *fixture) {
		if s := r.state(); s.Namespaces != nil || !s.Clients[netip.MustParseAddr("10.244.1.5")].Excluded() {
			t.Errorf("clients %v, namespaces %v", s.Clients, s.Namespaces)
		}
	})
}

// TestCoalescing uses an OnChange that is slower than the updates.
func TestCoalescing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := startAPI(t)
		withDNS(a)
		api, err := newAPI(a.config())
		must(t, err)
		var snapshots []*ctguard.Snapshot
		c := onlyDNS
		c.Source = api
		c.OnChange = func(s *State) {
			if s.Guard == nil {
				return
			}
			snapshots = append(snapshots, s.Guard)
			time.Sleep(time.Second)
		}
		c.OnProblem = func(WatchStats) {}
		w := New(c)
		ctx, cancel := context.WithCancel(t.Context())
		var running sync.WaitGroup
		running.Go(func() { w.Run(ctx) })
		time.Sleep(100 * time.Millisecond)
		for i := range 50 {
			a.put(dnsSlice("kube-dns-a", []string{netip.AddrFrom4([4]byte{10, 244, 1, byte(i)}).String()}))
			time.Sleep(10 * time.Millisecond)
		}
		time.Sleep(2 * time.Second)
		cancel()
		running.Wait()
		if len(snapshots) != 2 {
			t.Fatalf("%d calls, want the first and the latest", len(snapshots))
		}
		if got := snapshots[1].Services[0].Ports[0].Endpoints[0].Addr.String(); got != "10.244.1.49:53" {
			t.Errorf("the latest is %s", got)
		}
	})
}

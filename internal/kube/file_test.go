package kube

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/google/go-cmp/cmp"
)

func example(t testing.TB) string {
	t.Helper()
	data, err := os.ReadFile(filepath.Join("testdata", "cluster.yaml"))
	if err != nil {
		t.Fatal(err)
	}
	return string(data)
}

// TestFile loads a sequence of files. Each is accepted or rejected as a whole.
func TestFile(t *testing.T) {
	whole := example(t)
	path := filepath.Join(t.TempDir(), "cluster.yaml")
	w := New(Config{Services: []Name{kubeDNS}, DNSService: kubeDNS, NodeName: thisNode})
	for _, tt := range []struct {
		name, content string
		endpoints     int
		err           string // substring
	}{
		{"missing", "", 0, "no such file"},
		{"an example", whole, 3, ""},
		{"a tab", strings.Replace(whole, "kind: EndpointSlice", "\tkind: EndpointSlice", 1), 3, "document 2: "},
		{"a misspelt key", strings.Replace(whole, "endpoints:", "endpionts:", 1), 3, `document 2: strict decoding error: unknown field "endpionts"`},
		{"a wrong type", strings.Replace(whole, `"false"`, "false", 1), 3, "document 4: "},
		{"another kind", whole + "---\napiVersion: v1\nkind: Node\n", 3, `no kind "Node"`},
		{"a Status object", whole + "---\napiVersion: v1\nkind: Status\nmetadata: {}\n", 3, "is not a named object"},
		{"a bad separator", strings.Replace(whole, "\n---\n", "\n----\n", 1), 3, "document "},
		{"a misspelt address", strings.Replace(whole, "[10.244.0.3]", "[10.244.0]", 1), 3, `EndpointSlice kube-dns-4: "10.244.0" is not an IP address`},
		{"comments only", "# nothing\n---\n# still nothing\n", 3, "no object"},
		{"one endpoint removed", strings.Replace(whole, "- addresses: [10.244.0.3]\n  conditions: {ready: false, serving: true, terminating: true}\n", "", 1), 2, ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			if tt.content != "" {
				must(t, os.WriteFile(path, []byte(tt.content), 0o600))
			}
			NewFile(path).read(w.watches)
			endpoints := 0
			if g := w.state().Guard; g != nil {
				endpoints = len(g.Services[0].Ports[0].Endpoints)
			}
			err := w.Stats().Watches[0].Err
			if endpoints != tt.endpoints || (err == nil) != (tt.err == "") || err != nil && !strings.Contains(err.Error(), tt.err) {
				t.Errorf("%d endpoints, error %v", endpoints, err)
			}
		})
	}
}

// TestSourcesAgree checks that both sources give the same state for the same objects.
func TestSourcesAgree(t *testing.T) {
	c := Config{Services: []Name{kubeDNS, {"kube-system", "absent"}}, DNSService: kubeDNS, NodeName: thisNode}
	objects, err := decode([]byte(example(t)))
	must(t, err)
	fromFile := New(c)
	NewFile(filepath.Join("testdata", "cluster.yaml")).read(fromFile.watches)
	withWatcher(t, c, func(a *apiServer) { a.put(objects...) }, func(t *testing.T, r *fixture) {
		synctest.Wait()
		if diff := cmp.Diff(fromFile.state(), r.state(), equateComparable); diff != "" {
			t.Errorf("state (-file +API):\n%s", diff)
		}
		if s := r.state(); s.Guard == nil || len(s.Clients) != 2 || !slices.Equal(s.Missing, []Name{{"kube-system", "absent"}}) {
			t.Errorf("state %+v", s)
		}
	})
}

func FuzzDecode(f *testing.F) {
	for doc := range strings.SplitSeq(example(f), "---\n") {
		f.Add([]byte(doc))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		objects, err := decode(data)
		if (objects == nil) == (err == nil) {
			t.Fatalf("objects %v, error %v", objects, err)
		}
		w := New(Config{Services: []Name{kubeDNS}, DNSService: kubeDNS, NodeName: thisNode})
		for _, watch := range w.watches {
			for _, o := range objects {
				if watch.selects(o) {
					watch.replace([]any{o})
				}
			}
		}
		w.state() // must not panic
	})
}

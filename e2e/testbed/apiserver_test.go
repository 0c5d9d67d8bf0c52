//go:build linux

package testbed

import (
	"context"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"
)

func TestAPIServer(t *testing.T) {
	const unchanged = `{kind: Pod, metadata: {name: db, namespace: pay, labels: {app: db}}, spec: {nodeName: n2}}`
	a := newAPIServer()
	defer a.close()
	a.Forbid("services")
	for _, web := range []string{ // resource versions 2 to 5
		`{kind: Pod, metadata: {name: web, namespace: shop}}`,
		``,
		`{kind: Pod, metadata: {name: web, namespace: shop}}`,
		`{kind: Pod, metadata: {name: web, namespace: shop}, spec: {nodeName: n1}}`,
	} {
		if err := a.SetObjects([]byte(unchanged + "\n---\n" + web)); err != nil {
			t.Fatal(err)
		}
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel() // a watch returns once it has caught up
	for url, want := range map[string]string{
		"namespaces/pay/pods":                    "db",
		"pods?labelSelector=app%3Ddb":            "db",
		"pods?fieldSelector=spec.nodeName%3Dn1":  "web",
		"pods?fieldSelector=spec.nodeName!%3Dn1": "db",
		"pods?watch=true&resourceVersion=2":      "web DELETED web ADDED web MODIFIED",
		"pods?watch=true&resourceVersion=5":      "",
		"namespaces":                             "",
		"services":                               "Forbidden",
		"secrets":                                "NotFound",
	} {
		w := httptest.NewRecorder()
		a.serve(w, httptest.NewRequestWithContext(ctx, http.MethodGet, "/api/v1/"+url, nil))
		var values []string
		for _, m := range regexp.MustCompile(`"(?:name|type|reason)":"(\w+)"`).FindAllStringSubmatch(w.Body.String(), -1) {
			values = append(values, m[1])
		}
		if got := strings.Join(values, " "); got != want {
			t.Errorf("%s: got %q, want %q", url, got, want)
		}
	}
}

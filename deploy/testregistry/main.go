// Command testregistry serves an in-memory image registry over plain HTTP. Only the repositories
// under private/ need a login: "user", with the password "secret". e2e/kubelab runs it inside the
// cluster's network.
package main

import (
	"fmt"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/google/go-containerregistry/pkg/registry"
)

func main() {
	if len(os.Args) != 2 {
		fmt.Fprintln(os.Stderr, "usage: testregistry ADDRESS:PORT")
		os.Exit(2)
	}
	server := http.Server{Addr: os.Args[1], Handler: withLogin(registry.New()), ReadHeaderTimeout: time.Minute}
	fmt.Fprintln(os.Stderr, "testregistry:", server.ListenAndServe())
	os.Exit(1)
}

func withLogin(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		user, password, _ := r.BasicAuth()
		loggedIn := user == "user" && password == "secret"
		if strings.HasPrefix(r.URL.Path, "/v2/private/") && !loggedIn {
			w.Header().Set("WWW-Authenticate", `Basic realm="testregistry"`)
			http.Error(w, "log in first", http.StatusUnauthorized)
			return
		}
		next.ServeHTTP(w, r)
	})
}

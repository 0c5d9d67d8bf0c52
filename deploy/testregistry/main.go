// Command testregistry serves an in-memory image registry over plain HTTP, without
// authentication. e2e/kubelab runs it inside the cluster's network.
package main

import (
	"fmt"
	"net/http"
	"os"
	"time"

	"github.com/google/go-containerregistry/pkg/registry"
)

func main() {
	if len(os.Args) != 2 {
		fmt.Fprintln(os.Stderr, "usage: testregistry ADDRESS:PORT")
		os.Exit(2)
	}
	server := http.Server{Addr: os.Args[1], Handler: registry.New(), ReadHeaderTimeout: time.Minute}
	fmt.Fprintln(os.Stderr, "testregistry:", server.ListenAndServe())
	os.Exit(1)
}

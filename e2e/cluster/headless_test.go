//go:build linux && long

package cluster

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/dnsguard/dnsguard/e2e/kubelab"
	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/internal/util/ctxtime"
)

// database is a headless Service with one pod on a given node. The pod exits at once on SIGTERM.
const database = `
apiVersion: v1
kind: Service
metadata: {name: db}
spec: {clusterIP: None, selector: {app: db}, ports: [{port: 5432}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  serviceName: db
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      nodeName: %s
      containers: [{name: pause, image: localhost/pause, imagePullPolicy: Never}]
`

const (
	databaseDeletions = 8
	databaseWorkers   = 5
	connectInterval   = 500 * time.Millisecond
	connectTimeout    = 2 * time.Second // allows for one lost SYN
)

// TestHeadless deletes a StatefulSet's only pod, while workers on the other node keep resolving its
// Service and connecting. A worker that gets the deleted pod's address waits for its whole timeout.
func TestHeadless(t *testing.T) {
	w := realTimeFixture(t)
	glibc, err := testbed.Glibc.Compile(t.Context(), t.TempDir())
	w.must(err)

	without := w.deletionsWithHang(glibc, w.without, w.with)
	with := w.deletionsWithHang(glibc, w.with, w.without)
	t.Logf("workers hung in %d of %d deletions with dnsguard, and in %d without", with, databaseDeletions, without)
	// On both nodes, the pod's network can be removed just before DNS follows.
	if with > without+1 {
		t.Error("want at most one more with dnsguard")
	}
}

// deletionsWithHang returns in how many deletions of the pod on server a worker on client hung.
func (w *fixture) deletionsWithHang(libcProgram string, client, server *node) (count int) {
	w.apply(fmt.Sprintf(database, server.Name))
	defer w.kubectl("delete", "--cascade=foreground", "statefulset/db", "service/db")

	workers := databaseClient{pod: client.pod, libcProgram: libcProgram}
	var group errgroup.Group
	defer func() { w.must(group.Wait()) }()
	ctx, stop := context.WithCancel(w.t.Context())
	defer stop()
	for range databaseWorkers {
		group.Go(func() error { return workers.keepConnecting(ctx) })
		time.Sleep(connectInterval / databaseWorkers)
	}
	settle := func() {
		before := workers.reached.Load()
		w.await("the workers to reach the new pod", func(context.Context) error {
			if workers.reached.Load() < before+databaseWorkers {
				return errors.New("too few connections")
			}
			return nil
		})
		time.Sleep(connectTimeout)
	}

	settle()
	for range databaseDeletions {
		before := workers.hung.Load()
		w.kubectl("delete", "pod", "db-0")
		settle()
		if workers.hung.Load() > before {
			count++
		}
	}
	return count
}

// databaseClient counts the connection attempts of the workers in one pod.
type databaseClient struct {
	pod           *testbed.Namespace
	libcProgram   string
	reached, hung atomic.Int64
}

// keepConnecting runs one worker until ctx is done.
func (c *databaseClient) keepConnecting(ctx context.Context) (err error) {
	stub, err := testbed.StartStub(c.pod, testbed.Command{Path: c.libcProgram}, testbed.ResolvConf(kubelab.DNS4.Addr(), "default"))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, stub.Close()) }()
	for ctxtime.Sleep(ctx, connectInterval) {
		out, err := stub.Lookup("db")
		if err != nil {
			return err
		}
		if result := strings.Fields(out)[0]; !strings.HasPrefix(result, "EAI_") {
			c.connect(ctx, result)
		}
	}
	return nil
}

// connect makes one attempt. Nothing listens in the pod, so a reset shows that it was reached.
func (c *databaseClient) connect(ctx context.Context, addr string) {
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	_, err := c.pod.Dial(ctx, "tcp", net.JoinHostPort(addr, "5432"))
	if errors.Is(err, syscall.ECONNREFUSED) {
		c.reached.Add(1)
	} else {
		c.hung.Add(1)
	}
}

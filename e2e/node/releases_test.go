//go:build linux && system

package node

import (
	"context"
	"errors"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/internal/admin"
)

const (
	httpPort = `http: ":9453"`
	// moveTimeout is how long a client waits while its node changes release.
	moveTimeout = 3 * time.Second
)

// launchRelease starts the daemon of a release.
func (n *node) launchRelease(release string, more ...string) *daemon {
	n.t.Helper()
	n.env = []string{"RELEASE_NAME=" + release}
	return n.launch(release, slices.Concat(intercepting(n), more)...)
}

// kubeletProbe probes a release's pod as kubelet does. The status is 0 if there is no response.
func (n *node) kubeletProbe(release, path string) (status int, body string) {
	n.t.Helper()
	req, err := http.NewRequestWithContext(n.t.Context(), http.MethodGet, "http://127.0.0.1:9453"+path, http.NoBody)
	must(n.t, err)
	req.Header.Set(admin.ReleaseHeader, release)
	resp, err := (&http.Transport{DialContext: n.Node.Dial, DisableKeepAlives: true}).RoundTrip(req)
	if err != nil {
		return 0, err.Error()
	}
	defer resp.Body.Close()
	text, _ := io.ReadAll(resp.Body)
	return resp.StatusCode, string(text)
}

func (n *node) awaitReadyPod(release string) {
	n.t.Helper()
	awaitWithin(n.t, 3*eventually, release+" to pass its readiness probe", func() bool {
		status, _ := n.kubeletProbe(release, "/readyz")
		return status == http.StatusOK
	})
}

// A daemon that waits for another release's is live but not ready, although the other answers its probes.
func TestTwoReleases(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	first := n.launchRelease("first", httpPort)
	n.awaitReadyPod("first")
	second := n.launchRelease("second", httpPort)
	defer second.stop()
	second.awaitLog("node-locked", "uninstall one")
	if status, body := n.kubeletProbe("second", "/readyz"); status != http.StatusServiceUnavailable ||
		!strings.HasPrefix(body, `node-locked: release "first"`) || !strings.Contains(body, "uninstall one") {
		t.Errorf("readiness of the waiting daemon: %d %q", status, body)
	}
	if status, body := n.kubeletProbe("second", "/healthz"); status != http.StatusOK {
		t.Errorf("liveness of the waiting daemon: %d %q", status, body)
	}
	if status, body := n.kubeletProbe("first", "/readyz"); status != http.StatusOK || !n.intercepted(n.pod, clusterIP4) {
		t.Errorf("the first daemon no longer serves: %d %q", status, body)
	}
	first.stop()
	n.awaitReadyPod("second")
}

// A daemon that has the port but not the node lock gives up the port when the lock's holder is probed.
func TestWaitingReleaseYieldsPort(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	squatter := n.start("squatter", httpPort) // takes no lock
	holder := n.launchRelease("holder", httpPort)
	defer holder.stop()
	holder.awaitReady()
	holder.awaitLog("code=socket-unavailable subject=http")
	holder.signal(syscall.SIGSTOP)
	squatter.stop()
	waiter := n.launchRelease("waiter", httpPort)
	defer waiter.stop()
	await(t, "the waiting daemon to have the port", func() bool {
		_, body := n.kubeletProbe("waiter", "/readyz")
		return strings.Contains(body, "another dnsguard is running")
	})
	holder.signal(syscall.SIGCONT)
	n.awaitReadyPod("holder")
}

// A node moves between an observing and a caching release, in both orders of start and stop. Clients that
// know only the link-local address lose no query.
func TestMoveBetweenReleases(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	launch := func(release string) *daemon {
		if release == "main" {
			return n.launchRelease(release, httpPort, observeMode)
		}
		return n.launchRelease(release, httpPort)
	}
	current := launch("main")
	n.awaitReadyPod("main")

	ctx, cancel := context.WithCancel(t.Context())
	var clients sync.WaitGroup
	defer clients.Wait()
	defer cancel()
	for _, from := range []*testbed.Namespace{n.pod.Namespace, n.Node.Namespace} {
		for _, load := range []testbed.Load{{Sockets: 4}, {}, {TCP: true}} {
			load.Server, load.Names, load.Rate, load.Queries, load.Timeout = linkLocal4, []string{cachedName}, 50, 50*600, moveTimeout
			clients.Go(func() {
				r, err := load.Run(ctx, from)
				if !errors.Is(err, context.Canceled) || r.Answered == 0 || r.Lost+r.Wrong+len(r.Rcodes) > 0 {
					t.Errorf("%v with %d sockets, TCP %v: %v, %v", from, load.Sockets, load.TCP, r, err)
				}
			})
		}
	}
	for _, overlap := range []bool{true, false} {
		for _, release := range []string{"canary", "main"} {
			previous := current
			if overlap {
				current = launch(release)
				current.awaitLog("node-locked")
				previous.stop()
			} else {
				previous.stop()
				current = launch(release)
			}
			n.awaitReadyPod(release)
			if release == "canary" && !n.intercepted(n.pod, linkLocal4) {
				t.Errorf("overlap %v: the canary does not cache", overlap)
			}
		}
	}
	current.stop()
	<-time.After(moveTimeout) // let the last queries time out
}

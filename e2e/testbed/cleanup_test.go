//go:build linux

package testbed_test

import (
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// reclaimTimeout bounds the kernel's asynchronous removal of namespaces.
const reclaimTimeout = 2 * time.Minute

// removalWatcher detects the removal of namespaces. It connects a veth pair to each,
// which the kernel deletes with the namespace.
type removalWatcher struct {
	links   map[string]bool // still there
	removed chan netlink.LinkUpdate
}

// newRemovalWatcher connects to namespaces given as open files, which it closes.
func newRemovalWatcher(t *testing.T, namespaces []*os.File) *removalWatcher {
	t.Helper()
	n := testenv.NewNamespace(t, "witness")
	w := &removalWatcher{links: make(map[string]bool), removed: make(chan netlink.LinkUpdate)}
	done := make(chan struct{})
	t.Cleanup(func() {
		close(done)
		for range w.removed { // until the subscription has ended
		}
	})
	err := n.Do(func() error {
		for i, file := range namespaces {
			attrs := netlink.NewLinkAttrs()
			attrs.Name = "w" + strconv.Itoa(i)
			link := &netlink.Veth{LinkAttrs: attrs, PeerName: "witness", PeerNamespace: netlink.NsFd(file.Fd())}
			if err := netlink.LinkAdd(link); err != nil {
				return err
			}
			if err := file.Close(); err != nil {
				return err
			}
			w.links[attrs.Name] = true
		}
		return netlink.LinkSubscribe(w.removed, done)
	})
	if err != nil {
		t.Fatal(err)
	}
	return w
}

// await waits until every namespace has gone.
func (w *removalWatcher) await(t *testing.T) {
	t.Helper()
	timeout := time.After(reclaimTimeout)
	for len(w.links) > 0 {
		select {
		case u := <-w.removed:
			if u.Header.Type == unix.RTM_DELLINK {
				delete(w.links, u.Attrs().Name)
			}
		case <-timeout:
			t.Fatalf("%d namespaces are still there", len(w.links))
		}
	}
}

// openNamespace returns a file of the namespace.
func openNamespace(t *testing.T, n *testbed.Namespace) *os.File {
	t.Helper()
	var f *os.File
	err := n.Do(func() (err error) {
		f, err = os.Open("/proc/thread-self/ns/net")
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return f
}

func TestCloseLeavesNothing(t *testing.T) {
	testenv.CheckLeaks(t)
	testenv.Require(t)
	l, err := testbed.New()
	if err != nil {
		t.Fatal(err)
	}
	client := testenv.AddPod(t, l, "client")
	dns := testenv.AddDNS(t, l, "dns-a", "dns-b")
	if err := dns[1].Server.SetFaults(testbed.Faults{BlockTCP: true}); err != nil {
		t.Fatal(err)
	}
	mustStartRole(t, l.Node.Namespace, "wait", map[string][]byte{"x": nil})
	for range 10 {
		mustQuery(t, client.Namespace, "udp", l.DNS.Addr(true), "echo.default.svc.cluster.local")
	}
	var files []*os.File
	for _, n := range []*testbed.Namespace{l.Node.Namespace, l.Gateway, client.Namespace, dns[0].Namespace, dns[1].Namespace} {
		files = append(files, openNamespace(t, n))
	}
	w := newRemovalWatcher(t, files)
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
	w.await(t)
}

// After SIGKILL the kernel must release a testbed's namespaces, children and files.
func TestKillLeavesNothing(t *testing.T) {
	testenv.CheckLeaks(t)
	outer := testenv.NewNamespace(t, "outer")
	p, r := mustStartRole(t, outer, "testbed", nil)

	held, err := filepath.Glob("/proc/" + strconv.Itoa(p.Pid()) + "/fd/*")
	if err != nil {
		t.Fatal(err)
	}
	var files []*os.File
	for _, fd := range held {
		if target, err := os.Readlink(fd); err != nil || !strings.HasPrefix(target, "net:[") {
			continue
		}
		f, err := os.Open(fd)
		if err != nil {
			t.Fatal(err)
		}
		files = append(files, f)
	}
	if len(files) != 3 {
		t.Fatalf("the testbed holds %d namespaces, want node, gateway and one pod", len(files))
	}
	w := newRemovalWatcher(t, files)
	child, err := unix.PidfdOpen(r.Child, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = unix.Close(child) }()

	if err := p.Signal(syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	<-p.Done()
	ended := []unix.PollFd{{Fd: int32(child), Events: unix.POLLIN}}
	n, err := unix.Poll(ended, int(reclaimTimeout.Milliseconds()))
	for errors.Is(err, unix.EINTR) {
		n, err = unix.Poll(ended, int(reclaimTimeout.Milliseconds()))
	}
	if n != 1 {
		t.Errorf("the testbed's child %d is still running (%v)", r.Child, err)
	}
	w.await(t)
	if _, err := os.Stat("/run/held-by-testbed"); !os.IsNotExist(err) {
		t.Errorf("its file is in the host's /run: %v", err)
	}
}

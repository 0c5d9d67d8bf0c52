package cluster

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"
)

// TestStatus: with a kubeconfig alone, dnsguard status --all has each node's daemon judge its DNS, and
// names a CoreDNS pod that hangs. It works as a plugin of kubectl, too.
func TestStatus(t *testing.T) {
	w := sharedWorld(t)
	program, err := filepath.Abs("../../bin/dnsguard-linux-" + runtime.GOARCH) // of the image
	w.must(err)
	plugins := t.TempDir()
	w.must(os.Symlink(program, filepath.Join(plugins, "kubectl-dnsguard")))
	t.Setenv("PATH", plugins+":"+os.Getenv("PATH"))
	said := ""
	says := func(texts ...string) func(context.Context) error {
		return func(ctx context.Context) error {
			var err error
			said, err = w.Kubectl(ctx, "dnsguard", "status", "--all") // it fails if clients suffer
			for _, text := range texts {
				if !strings.Contains(said, text) {
					return fmt.Errorf("it says %q, %w", said, err)
				}
			}
			return nil
		}
	}
	w.await("a cluster that is well", says("DNS has problems on 0 of 1 nodes.", w.with.Name+"    DNS on this node is fine"))
	name, process := w.podOn(w.with, dnsLabel).Metadata.Name, w.process(w.with, dnsLabel)
	w.must(syscall.Kill(process, syscall.SIGSTOP))
	t.Cleanup(func() { _ = syscall.Kill(process, syscall.SIGCONT) }) // kubelet may have replaced it
	w.await("the pod that hangs to be named", says("DNS has problems on 1 of 1 nodes.", "DNS pod "+name+" is not responding: restart it"))
	t.Log(said)
}

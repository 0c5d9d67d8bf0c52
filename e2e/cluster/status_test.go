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

// TestStatus runs dnsguard status --all as a kubectl plugin. It must name a CoreDNS pod
// that hangs.
func TestStatus(t *testing.T) {
	w := sharedFixture(t)
	program, err := filepath.Abs("../../bin/dnsguard-linux-" + runtime.GOARCH) // the binary in the image
	w.must(err)
	plugins := t.TempDir()
	w.must(os.Symlink(program, filepath.Join(plugins, "kubectl-dnsguard")))
	t.Setenv("PATH", plugins+":"+os.Getenv("PATH"))
	output := ""
	prints := func(texts ...string) func(context.Context) error {
		return func(ctx context.Context) error {
			var err error
			output, err = w.Kubectl(ctx, "dnsguard", "status", "--all") // exits 1 if DNS is unhealthy
			for _, text := range texts {
				if !strings.Contains(output, text) {
					return fmt.Errorf("output %q, %w", output, err)
				}
			}
			return nil
		}
	}
	// Failures that earlier tests caused are reported for a minute.
	w.await("a healthy cluster", prints("DNS has problems on 0 of 1 nodes.", w.with.Name+"    DNS on this node is fine"))

	name, process := w.podOn(w.with, dnsLabel).Metadata.Name, w.process(w.with, dnsLabel)
	w.must(syscall.Kill(process, syscall.SIGSTOP))
	t.Cleanup(func() { _ = syscall.Kill(process, syscall.SIGCONT) }) // kubelet may have replaced it
	w.await("the pod that hangs to be named", prints("DNS has problems on 1 of 1 nodes.", "DNS pod "+name+" is not responding: restart it"))
	t.Log(output)
}

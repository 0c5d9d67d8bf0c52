//go:build linux

// Command api measures what dnsguard costs a real kube-apiserver in a large cluster, and rewrites
// the figures in docs/guide/large-clusters.md. Run it as root from the top of the repository:
//
//	make bench-api
//
// bench/README.md describes the method.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"strings"
	"syscall"
	"time"

	"github.com/dnsguard/dnsguard/e2e/kubelab"
	"github.com/dnsguard/dnsguard/e2e/testbed/page"
)

const (
	daemonPath      = "bin/dnsguard"
	pagePath        = "docs/guide/large-clusters.md"
	nodeResultsPath = "bench/results/node.md"

	// timeLimit bounds the measurements, which take about 4 minutes on an idle host.
	timeLimit = 15 * time.Minute
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "bench-api:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context) error {
	old, pageErr := os.ReadFile(pagePath)
	nodeResults, resultsErr := os.ReadFile(nodeResultsPath)
	if err := errors.Join(pageErr, resultsErr); err != nil {
		return fmt.Errorf("run this from the top of the repository: %w", err)
	}
	dns, err := parseDNSLoad(string(nodeResults))
	if err != nil {
		return err
	}
	commit, err := exec.CommandContext(ctx, "git", "describe", "--always", "--dirty").Output()
	if err != nil {
		return fmt.Errorf("git describe: %w", err)
	}
	programs, err := kubelab.BuildKubernetes(ctx, ".", os.Stderr)
	if err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, timeLimit)
	defer cancel()
	r, err := measure(ctx, programs)
	if err != nil {
		return err
	}

	source := fmt.Sprintf("Measured by `make bench-api` at commit %s, with Kubernetes 1.%d on %d CPUs.",
		strings.TrimSpace(string(commit)), programs.Minor, runtime.NumCPU())
	text, err := page.Bench.Update(pagePath, string(old), sections(r, dns, source))
	if err != nil {
		return err
	}
	progress("writing " + pagePath)
	return os.WriteFile(pagePath, []byte(text), 0o644)
}

func progress(step string) { fmt.Fprintln(os.Stderr, time.Now().Format(time.TimeOnly), step) }

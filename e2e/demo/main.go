//go:build linux

// Command demo shows the real daemon in a series of DNS incidents. It uses the best that the host
// allows: network namespaces as root, the same in a user namespace, or else loopback. It never
// changes the host's network.
//
//	make demo                  cache, search lists, TC to TCP, a hung DNS pod, and a full DNS outage
//	make demo SCENARIO=kill    dnsguard itself fails: kill, hang or upgrade; needs root
//
// Every figure is measured during the run. The exit status is 1 if a scenario does
// not behave as described.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"syscall"
	"time"
)

const scenarioNames = "incident, kill, hang or upgrade"

func main() {
	exe := flag.String("dnsguard", "bin/dnsguard", "`path` of the dnsguard binary")
	scenario := flag.String("scenario", "incident", scenarioNames)
	flag.Parse()
	if flag.NArg() > 0 {
		flag.Usage()
		os.Exit(2)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	code := runAtBestLevel(ctx, *exe, *scenario)
	stop()
	os.Exit(code)
}

func runAtBestLevel(ctx context.Context, exe, scenario string) (exitCode int) {
	l := currentLevel(exe)
	if l == onLoopback {
		if os.Getenv(childEnv) != "" {
			return exitRestricted
		}
		if code, ran := rerunInUserNamespace(ctx); ran {
			return code
		}
	}

	err := run(ctx, os.Stdout, exe, scenario, l)
	if errors.Is(err, context.Canceled) {
		err = errors.New("interrupted")
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "demo:", err)
		return 1
	}
	return 0
}

func run(ctx context.Context, out io.Writer, exe, name string, l level) error {
	failover := map[string]func(context.Context, *printer, string) error{
		"kill":    runKill,
		"hang":    runHang,
		"upgrade": runUpgrade,
	}[name]
	switch {
	case name == "incident":
		return runIncident(ctx, newPrinter(out), exe, l)
	case failover == nil:
		return fmt.Errorf("unknown scenario %q: choose %s", name, scenarioNames)
	case l != withEBPF:
		return fmt.Errorf(`failing open needs the eBPF datapath: run "sudo make demo SCENARIO=%s" `+
			"on a host or in a privileged container", name)
	default:
		return failover(ctx, newPrinter(out), exe)
	}
}

// sleep waits for d, or returns ctx's error.
func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

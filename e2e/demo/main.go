//go:build linux

// Command demo shows dnsguard in a series of DNS incidents. It runs the real daemon
// in network namespaces that it creates, so it needs root but leaves the host's
// network untouched.
//
//	make demo                  cache, a killed DNS pod, and a full DNS outage
//	make demo SCENARIO=kill    dnsguard itself fails: kill, hang or upgrade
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

	"github.com/dnsguard/dnsguard/e2e/testbed"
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
	err := run(ctx, os.Stdout, *exe, *scenario)
	stop()
	if errors.Is(err, context.Canceled) {
		err = errors.New("interrupted")
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "demo:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, out io.Writer, exe, name string) error {
	scenario := map[string]func(context.Context, *printer, string) error{
		"incident": runIncident,
		"kill":     runKill,
		"hang":     runHang,
		"upgrade":  runUpgrade,
	}[name]
	if scenario == nil {
		return fmt.Errorf("unknown scenario %q: choose %s", name, scenarioNames)
	}
	if err := testbed.Available(); err != nil {
		return err
	}
	return scenario(ctx, newPrinter(out), exe)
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

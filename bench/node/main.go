// Command node measures what a typical node costs the cluster's DNS: without a cache,
// with NodeLocal DNSCache's configuration, and with dnsguard.
//
// Each variant gets its own testbed with two real CoreDNS pods, and all replay the
// same schedule of glibc lookups. They run concurrently, because a run has to span
// several TTLs and uses little CPU. The counts hardly depend on the host, but the
// latencies need an idle one. Run it as root from the top of the repository:
//
//	make bench-node
//	make bench-node NODEFLAGS='-warmup 5s -duration 10s -out /tmp/node.md'
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// options are the parameters of a run.
type options struct {
	dnsguard, coredns, glibc string // paths of the binaries
	warmup, duration         time.Duration
	seed                     uint64
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "node:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context) error {
	var o options
	flag.StringVar(&o.dnsguard, "dnsguard", "bin/dnsguard", "`path` of the dnsguard binary")
	flag.DurationVar(&o.warmup, "warmup", 45*time.Second, "how long to run before measuring")
	flag.DurationVar(&o.duration, "duration", 2*time.Minute, "how long to measure")
	flag.Uint64Var(&o.seed, "seed", 1, "seed of the schedule")
	out := flag.String("out", "bench/results/node.md", "`file` for the report")
	flag.Parse()
	if flag.NArg() > 0 || o.warmup < 0 || o.duration < time.Second {
		return errors.New("want no arguments, a -warmup of at least 0 and a -duration of at least 1s")
	}
	if err := testbed.Available(); err != nil {
		return err
	}
	header, err := describe(ctx, o)
	if err != nil {
		return err
	}
	if o.coredns, err = testbed.BuildTool(ctx, ".", "e2e/tools/coredns"); err != nil {
		return err
	}
	dir, err := os.MkdirTemp("", "dnsguard-bench")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	if o.glibc, err = testbed.Glibc.Compile(ctx, dir); err != nil {
		return err
	}
	fmt.Fprintf(os.Stderr, "running for %v\n", o.warmup+o.duration)
	results, err := measureAll(ctx, o, 30, 5)
	if err != nil {
		return err
	}
	report := header + tables(results)
	fmt.Print(report)
	return os.WriteFile(*out, []byte(report), 0o644)
}

// measureAll measures every variant at each of the given TTLs of cluster names.
func measureAll(ctx context.Context, o options, ttls ...int) ([][numVariants]result, error) {
	var nodes []*node
	for _, ttl := range ttls {
		for v := range numVariants {
			n, err := newNode(ctx, o, v, ttl)
			if err != nil {
				return nil, fmt.Errorf("set up %v: %w", v, err)
			}
			defer n.close()
			nodes = append(nodes, n)
		}
	}
	results, errs := make([][numVariants]result, len(ttls)), make([]error, len(nodes))
	var wg sync.WaitGroup
	for i, n := range nodes {
		wg.Go(func() {
			// Without an offset, all nodes would compete for the CPU at every lookup.
			time.Sleep(time.Duration(i) * 170 * time.Millisecond)
			results[i/int(numVariants)][n.variant], errs[i] = n.measure(ctx, o)
		})
	}
	wg.Wait()
	return results, errors.Join(errs...)
}

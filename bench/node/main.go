// Command node measures what a node costs the cluster's DNS: without a cache, with
// NodeLocal DNSCache's configuration, with unbound in its place, and with dnsguard.
//
// In each scenario, each variant gets its own testbed with two real CoreDNS pods, and
// all replay the same schedule of glibc lookups. They run concurrently if the load is
// light, because a run has to span several TTLs. The counts hardly depend on the host,
// but times need an idle one. Run it as root from the top of the repository:
//
//	make bench-node
//	make bench-node NODEFLAGS='-run ttl5,mesh -warmup 15s -duration 30s -out /tmp/node.md'
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"strings"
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
	flag.DurationVar(&o.warmup, "warmup", 30*time.Second, "how long to run before measuring")
	flag.DurationVar(&o.duration, "duration", time.Minute, "how long to measure")
	flag.Uint64Var(&o.seed, "seed", 1, "seed of the schedule")
	names := flag.String("run", "", "comma-separated `scenarios` (default all)")
	out := flag.String("out", "bench/results/node.md", "`file` for the report")
	flag.Parse()
	if flag.NArg() > 0 || o.warmup < 0 || o.duration < time.Second {
		return errors.New("want no arguments, a -warmup of at least 0 and a -duration of at least 1s")
	}
	selected, err := selectScenarios(*names)
	if err != nil {
		return err
	}
	if err := testbed.Available(); err != nil {
		return err
	}
	report, err := describe(ctx, o)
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
	for _, s := range selected {
		results, err := compare(ctx, o, s)
		if err != nil {
			return fmt.Errorf("scenario %s: %w", s.name, err)
		}
		text := table(s, results)
		fmt.Print(text)
		report += text
	}
	return os.WriteFile(*out, []byte(report), 0o644)
}

func selectScenarios(names string) (selected []scenario, err error) {
	all := scenarios()
	if names == "" {
		return all, nil
	}
	for name := range strings.SplitSeq(names, ",") {
		i := slices.IndexFunc(all, func(s scenario) bool { return s.name == name })
		if i < 0 {
			return nil, fmt.Errorf("-run: unknown scenario %q; bench/README.md lists them", name)
		}
		selected = append(selected, all[i])
	}
	return selected, nil
}

// compare measures every variant in a scenario.
func compare(ctx context.Context, o options, s scenario) (results []result, err error) {
	variants, together := []variant{noCache, nodeLocal, unbound, dnsguard}, int(numVariants)
	if s.heavy {
		o.warmup, o.duration, together = o.warmup/3, o.duration/3, 1
	}
	for group := range slices.Chunk(variants, together) {
		r, err := measureTogether(ctx, o, s, group)
		if err != nil {
			return nil, err
		}
		results = append(results, r...)
	}
	return results, nil
}

func measureTogether(ctx context.Context, o options, s scenario, variants []variant) ([]result, error) {
	var nodes []*node
	for _, v := range variants {
		n, err := newNode(ctx, o, s, v)
		if err != nil {
			return nil, fmt.Errorf("set up %v: %w", v, err)
		}
		defer n.close()
		nodes = append(nodes, n)
	}
	results, errs := make([]result, len(nodes)), make([]error, len(nodes))
	var wg sync.WaitGroup
	for i, n := range nodes {
		wg.Go(func() {
			// Without an offset, all nodes would compete for the CPU at every lookup.
			time.Sleep(time.Duration(i) * 170 * time.Millisecond)
			results[i], errs[i] = n.measure(ctx, o)
		})
	}
	wg.Wait()
	costs, err := measurePackets(nodes)
	for i := range costs {
		results[i].packets = costs[i]
	}
	return results, errors.Join(err, errors.Join(errs...))
}

// Command node measures a node's DNS in incidents, and what it costs: without a cache, with
// NodeLocal DNSCache's configuration, with unbound in its place, and with dnsguard.
//
// In each scenario, each variant gets its own testbed with two real CoreDNS pods, and
// all replay the same schedule of glibc lookups. They run concurrently if the load is
// light, because a run has to span several TTLs. The counts hardly depend on the host,
// but times need an idle one. Run it as root from the top of the repository:
//
//	make bench-node
//	make bench-node NODEFLAGS='-run ttl5,mesh -warmup 15s -duration 30s'
//
// A run of all scenarios rewrites the report, the chart and the README's figures.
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

// The files that a run of all scenarios writes.
const (
	reportPath = "bench/results/node.md"
	chartPath  = "bench/results/incidents.svg"
	readmePath = "README.md"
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
	names := flag.String("run", "", "comma-separated `scenarios` to print (default: run all and write the files)")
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
	report, source, err := describe(ctx, o)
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
	results := runResults{}
	for _, group := range rounds(selected) {
		if err := compare(ctx, o, group, results); err != nil {
			return err
		}
		for _, s := range group {
			fmt.Print(table(s, results[s.name]))
		}
	}
	if *names != "" {
		return nil
	}
	for _, s := range selected {
		report += table(s, results[s.name])
	}
	return write(report, results, source)
}

func write(report string, results runResults, source string) error {
	err := errors.Join(os.WriteFile(reportPath, []byte(report), 0o644), os.WriteFile(chartPath, []byte(chart(results)), 0o644))
	if err != nil {
		return err
	}
	old, err := os.ReadFile(readmePath)
	if err != nil {
		return err
	}
	readme, err := updateReadme(string(old), results, source)
	if err != nil {
		return err
	}
	return os.WriteFile(readmePath, []byte(readme), 0o644)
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
		if !slices.ContainsFunc(selected, func(s scenario) bool { return s.name == name }) {
			selected = append(selected, all[i])
		}
	}
	return selected, nil
}

// rounds groups the scenarios that run at the same time.
func rounds(selected []scenario) (groups [][]scenario) {
	for _, s := range selected {
		if i := slices.IndexFunc(groups, func(g []scenario) bool { return g[0].round == s.round }); i >= 0 && s.round != alone {
			groups[i] = append(groups[i], s)
		} else {
			groups = append(groups, []scenario{s})
		}
	}
	return groups
}

// compare measures every variant in the scenarios of one round, and adds them to results.
func compare(ctx context.Context, o options, group []scenario, results runResults) error {
	variants, together := []variant{noCache, nodeLocal, unbound, dnsguard}, int(numVariants)
	if group[0].round == alone {
		together = 1
	}
	for chunk := range slices.Chunk(variants, together) {
		if err := measureTogether(ctx, group[0].round.scale(o), group, chunk, results); err != nil {
			return err
		}
	}
	return nil
}

func measureTogether(ctx context.Context, o options, group []scenario, variants []variant, results runResults) error {
	var nodes []*node
	defer func() {
		var wg sync.WaitGroup
		for _, n := range nodes {
			wg.Go(n.close)
		}
		wg.Wait()
	}()
	for _, s := range group {
		for _, v := range variants {
			n, err := newNode(ctx, o, s, v)
			if err != nil {
				return fmt.Errorf("scenario %s: set up %v: %w", s.name, v, err)
			}
			nodes = append(nodes, n)
		}
	}
	measured, errs := make([]result, len(nodes)), make([]error, len(nodes))
	var wg sync.WaitGroup
	for i, n := range nodes {
		wg.Go(func() {
			// Without an offset, all nodes would compete for the CPU at every lookup.
			time.Sleep(time.Duration(i) * 170 * time.Millisecond)
			if measured[i], errs[i] = n.measure(ctx, o); errs[i] != nil {
				errs[i] = fmt.Errorf("scenario %s: measure %v: %w", n.name, n.variant, errs[i])
			}
		})
	}
	wg.Wait()
	if err := errors.Join(errs...); err != nil {
		return err
	}
	for i, s := range group {
		from, to := i*len(variants), (i+1)*len(variants)
		if s.timePackets {
			costs, err := measurePackets(nodes[from:to])
			if err != nil {
				return fmt.Errorf("scenario %s: %w", s.name, err)
			}
			for j, c := range costs {
				measured[from+j].packets = c
			}
		}
		results[s.name] = append(results[s.name], measured[from:to]...)
	}
	return nil
}

//go:build linux

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"time"
)

// rounds groups the scenarios that run at the same time.
func rounds(selected []scenario) (groups [][]scenario) {
	for _, s := range selected {
		shared := s.round == nearlyIdle || s.round == waiting || s.round == restarting
		i := slices.IndexFunc(groups, func(g []scenario) bool { return g[0].round == s.round })
		if shared && i >= 0 {
			groups[i] = append(groups[i], s)
		} else {
			groups = append(groups, []scenario{s})
		}
	}
	return groups
}

// comparison is a scenario with one seed. Its slices are indexed by variant.
type comparison struct {
	scenario
	seed    uint64
	nodes   []*node
	results []result
	errs    []error

	pairedErr error
}

func newComparison(s scenario, seed uint64) *comparison {
	n := s.variantSlots()
	return &comparison{
		scenario: s,
		seed:     seed,
		nodes:    make([]*node, n),
		results:  make([]result, n),
		errs:     make([]error, n),
	}
}

func (c *comparison) err() error {
	for v, err := range c.errs {
		if err != nil {
			return fmt.Errorf("scenario %s, seed %d, %v: %w", c.name, c.seed, variant(v), err)
		}
	}
	if c.pairedErr != nil {
		return fmt.Errorf("scenario %s, seed %d: %w", c.name, c.seed, c.pairedErr)
	}
	return nil
}

// seedsTogether limits the nodes that run at once, however many seeds there are.
func (r round) seedsTogether() int {
	if r == separate || r == nearlyIdle {
		return 3
	}
	return 1
}

// runRound measures a group of scenarios with each seed, and adds them to results. A scenario that
// fails is left out, and does not stop the others.
func runRound(ctx context.Context, o options, group []scenario, results runResults) error {
	if len(group) == 0 {
		return nil
	}
	var seeds []uint64
	for i := range o.seeds {
		seeds = append(seeds, o.seed+i)
	}

	bySeed := map[string][][]result{}
	var errs []error
	for seeds := range slices.Chunk(seeds, group[0].round.seedsTogether()) {
		var comparisons []*comparison
		for _, s := range group {
			fmt.Fprintf(os.Stderr, "%s running %s, seeds %v\n", time.Now().Format(time.TimeOnly), s.name, seeds)
			for _, seed := range seeds {
				comparisons = append(comparisons, newComparison(s, seed))
			}
		}
		compare(ctx, o, comparisons)
		if ctx.Err() != nil {
			return ctx.Err()
		}
		for _, c := range comparisons {
			bySeed[c.name] = append(bySeed[c.name], c.results)
			if err := c.err(); err != nil {
				fmt.Fprintf(os.Stderr, "%s failed with seed %d; the error follows the tables\n", c.name, c.seed)
				errs = append(errs, err)
				group = slices.DeleteFunc(slices.Clone(group), func(s scenario) bool { return s.name == c.name })
			}
		}
	}

	for _, s := range group {
		results[s.name] = evaluate(s, bySeed[s.name])
	}
	return errors.Join(errs...)
}

// job is one node of a comparison.
type job struct {
	*comparison
	variant variant
}

// startOffset separates the starts of the nodes' workloads. Without it, all nodes would compete for
// the CPU at every lookup.
const startOffset = 170 * time.Millisecond

// compare fills in the results and errors of one round's comparisons.
func compare(ctx context.Context, o options, comparisons []*comparison) {
	var jobs []job
	for _, c := range comparisons {
		for _, v := range c.variants() {
			jobs = append(jobs, job{comparison: c, variant: v})
		}
	}
	// Scenarios at the usual pace start first, so that they end before the incidents' faults load
	// the host.
	slices.SortStableFunc(jobs, func(a, b job) int { return cmp.Compare(a.pace, b.pace) })
	together := 1
	if len(jobs) > 0 && jobs[0].round != alone {
		together = len(jobs)
	}

	for batch := range slices.Chunk(jobs, together) {
		inParallel(batch, func(_ int, j job) (err error) {
			j.nodes[j.variant], err = newNode(ctx, o, j.scenario, j.variant, j.seed)
			return err
		})
		inParallel(batch, func(i int, j job) (err error) {
			time.Sleep(time.Duration(i) * startOffset)
			j.results[j.variant], err = j.nodes[j.variant].measure(ctx)
			return err
		})

		for _, c := range comparisons {
			if c.paired != nil && c.err() == nil {
				err := c.paired(ctx, c.nodes, c.results)
				c.pairedErr = cmp.Or(c.nodes[dnsguard].checkInterception(ctx), err)
			}
		}

		var closing sync.WaitGroup
		for _, j := range batch {
			if n := j.nodes[j.variant]; n != nil {
				closing.Go(n.close)
			}
		}
		closing.Wait()
	}
}

// inParallel calls f for each job whose comparison has not failed, and records its error.
func inParallel(jobs []job, f func(i int, j job) error) {
	var wg sync.WaitGroup
	remaining := slices.DeleteFunc(slices.Clone(jobs), func(j job) bool { return j.err() != nil })
	for i, j := range remaining {
		wg.Go(func() { j.errs[j.variant] = f(i, j) })
	}
	wg.Wait()
}

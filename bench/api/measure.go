//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"time"

	"github.com/dnsguard/dnsguard/bench/internal/proc"
	"github.com/dnsguard/dnsguard/e2e/kubelab"
	"github.com/dnsguard/dnsguard/internal/util/ctxtime"
)

const (
	groupSize      = 4   // daemons in each mode
	simulatedNodes = 500 // for the API server's memory, of which one node takes too little to measure

	// recovery is the time within which a daemon begins to relist once the API server is back.
	recovery = time.Minute

	sampleInterval = 200 * time.Millisecond
	listBytes      = 16 << 10        // a sample with fewer holds only handshakes, errors or bookmarks
	quietPeriod    = 3 * time.Second // without a list, after which all are taken to be complete
)

// cost is what the API server spends on one node's lists.
type cost struct {
	bytes float64
	cpu   time.Duration
}

// modeResult holds the figures of one node in one intercept.mode.
type modeResult struct {
	start, plainStart, restart cost // plainStart is without gzip
	watches                    float64
	memory, peakResident       float64 // the daemon's bytes after the restart
}

type results struct {
	caching, observing modeResult
	apiMemory          float64 // the API server's resident bytes for each caching node
}

// mode is a group of nodes in one intercept.mode.
type mode struct {
	name   string
	nodes  group
	result *modeResult
}

func measure(ctx context.Context, programs *kubelab.Programs) (r results, err error) {
	dir, err := os.MkdirTemp("", "dnsguard-bench-")
	if err != nil {
		return r, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()

	progress("starting the API server")
	c, err := kubelab.StartAPIOnly(ctx, programs)
	if err != nil {
		return r, err
	}
	defer func() { err = errors.Join(err, c.Close()) }()

	var all group
	defer func() { err = errors.Join(err, all.each((*node).close)) }()
	for range 2 * groupSize {
		n, err := newNode(ctx, c)
		if err != nil {
			return r, err
		}
		all = append(all, n)
	}
	if err := addDNS(ctx, c, all[0].DNS); err != nil {
		return r, err
	}

	r.apiMemory, err = measureAPIMemory(ctx, c, dir)
	if err != nil {
		return r, err
	}

	progress("creating Services and Namespaces")
	if err := populate(ctx, c, dir); err != nil {
		return r, err
	}
	modes := []mode{
		{name: "cluster-ip", nodes: all[:groupSize], result: &r.caching},
		{name: "observe", nodes: all[groupSize:], result: &r.observing},
	}
	for _, m := range modes {
		if err := m.measureStarts(ctx, c); err != nil {
			return r, err
		}
	}
	err = measureRestart(ctx, c, all, modes)
	return r, err
}

// measureRestart restarts the API server. The nodes reconnect only when it has finished starting,
// and one mode at a time, so that its CPU time can be attributed.
func measureRestart(ctx context.Context, c *kubelab.Cluster, all group, modes []mode) error {
	progress("restarting the API server")
	for _, n := range all {
		n.disconnect()
	}
	// After a write, the nodes' resource versions are too old for the restarted server, and they
	// must list again. A real cluster always has writes.
	if _, err := c.Kubectl(ctx, "create", "configmap", "last-write"); err != nil {
		return err
	}
	c.KillAPI()
	if err := c.StartAPI(ctx); err != nil {
		return err
	}
	for _, m := range modes {
		if err := m.measureRecovery(ctx, c); err != nil {
			return err
		}
	}
	return nil
}

// measureAPIMemory returns by how many bytes a node's connection and watches grow the API server.
func measureAPIMemory(ctx context.Context, c *kubelab.Cluster, dir string) (float64, error) {
	const resident = "process_resident_memory_bytes"
	progress(fmt.Sprint("opening the watches of ", simulatedNodes, " nodes"))
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	before, err := apiMetric(ctx, c, resident)
	if err != nil {
		return 0, err
	}
	for i := range simulatedNodes {
		w, err := watchAsNode(ctx, c, dir, fmt.Sprint("node-", i))
		if err != nil {
			return 0, err
		}
		for s := w.Stats(); !s.Synced || !s.Services.Synced; s = w.Stats() {
			if !ctxtime.Sleep(ctx, time.Millisecond) {
				return 0, fmt.Errorf("wait for the watches %+v: %w", s, ctx.Err())
			}
		}
	}
	after, err := apiMetric(ctx, c, resident)
	return (after - before) / simulatedNodes, err
}

// measureStarts starts the daemons twice, and leaves them running.
func (m mode) measureStarts(ctx context.Context, c *kubelab.Cluster) (err error) {
	progress("starting daemons in mode " + m.name)
	start := func(gzip bool) (cost, error) {
		return m.meter(ctx, c, 0, func() error {
			if err := m.nodes.each(func(n *node) error { return n.launch(m.name, gzip) }); err != nil {
				return err
			}
			return m.nodes.each(func(n *node) error { return n.awaitReady(ctx) })
		})
	}
	m.result.plainStart, err = start(false)
	if err != nil {
		return err
	}
	if err := m.nodes.each(func(n *node) error { return n.daemon.Shutdown(ctx) }); err != nil {
		return err
	}
	m.result.start, err = start(true)
	return err
}

// measureRecovery reconnects the daemons to a restarted API server.
func (m mode) measureRecovery(ctx context.Context, c *kubelab.Cluster) error {
	const watches = "apiserver_longrunning_requests"
	progress("reconnecting daemons in mode " + m.name)
	before, err := apiMetric(ctx, c, watches)
	if err != nil {
		return err
	}
	m.result.restart, err = m.meter(ctx, c, recovery, func() error {
		return m.nodes.each(func(n *node) error { return n.connect(ctx) })
	})
	if err != nil {
		return err
	}
	if m.result.restart.cpu == 0 {
		return fmt.Errorf("no daemon in mode %s listed within %v of the API server's return", m.name, recovery)
	}

	after, err := apiMetric(ctx, c, watches)
	if err != nil {
		return err
	}
	m.result.watches = (after - before) / groupSize
	if m.result.watches != math.Round(m.result.watches) {
		return fmt.Errorf("%d daemons hold %v watches %v after the API server's return: some have not resumed",
			groupSize, after-before, recovery)
	}

	return m.nodes.each(func(n *node) error {
		memory, memoryErr := proc.Unreclaimable(n.daemon.Pid())
		peak, peakErr := proc.PeakResident(n.daemon.Pid())
		m.result.memory += float64(memory) / groupSize
		m.result.peakResident += float64(peak) / groupSize
		return errors.Join(memoryErr, peakErr)
	})
}

// meter returns a node's share of the lists that trigger causes. It measures for at least minimum,
// and until trigger has returned and the lists have ended.
//
// Only the CPU time of samples with list traffic counts. Over a minute, the server's background
// work would be as large as the lists, and it varies too much to be subtracted.
func (m mode) meter(
	ctx context.Context, c *kubelab.Cluster, minimum time.Duration, trigger func() error,
) (cost, error) {
	cpu, err := proc.CPU(c.APIPid())
	if err != nil {
		return cost{}, err
	}

	var sum cost
	received := m.nodes.received()
	end := time.Now().Add(minimum)
	triggered := make(chan error, 1)
	go func() { triggered <- trigger() }()
	lastList := end
	for len(triggered) == 0 || time.Since(lastList) < quietPeriod {
		if !ctxtime.Sleep(ctx, sampleInterval) {
			return cost{}, errors.Join(ctx.Err(), <-triggered)
		}

		previousCPU := cpu
		previous := received
		cpu, err = proc.CPU(c.APIPid())
		if err != nil {
			return cost{}, errors.Join(err, <-triggered)
		}
		received = m.nodes.received()
		sum.bytes += float64(received-previous) / groupSize
		if received-previous >= listBytes {
			sum.cpu += (cpu - previousCPU) / groupSize
			if now := time.Now(); now.After(end) {
				lastList = now
			}
		}
	}
	return sum, <-triggered
}

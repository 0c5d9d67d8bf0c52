package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/bench/internal/proc"
	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// The server and the client are pinned to separate CPUs with taskset.
const (
	serverCPU = "0"
	clientCPU = "1"
)

// Sizes of the trials.
const (
	hitNames  = 1000
	window    = 100
	fewNames  = 10_000
	manyNames = 100_000
	fewMisses = 90_000_000 // first name for fixed-rate misses, beyond those of other trials
)

// pattern makes queries of 51 bytes and answers of 67.
const pattern = "host-########.names.bench.example"

// readyTimeout bounds a server's start.
const readyTimeout = 30 * time.Second

// bench runs one server at a time.
type bench struct {
	network  *network
	tools    string // directory of load and echo
	duration time.Duration
	upstream *testbed.Process
	target   string // the address that the generator queries
}

// sample is one round of one server: metric to value.
type sample map[metric]float64

// load is the subset of the generator's report that is used here.
type load struct {
	Sent       uint64            `json:"sent"`
	Answered   uint64            `json:"answered"`
	Lost       uint64            `json:"lost"`
	Mismatched uint64            `json:"mismatched"`
	Rcodes     map[string]uint64 `json:"rcodes"`
	QPS        float64           `json:"qps"`
	Latency    struct {
		P50  float64 `json:"p50"`
		P99  float64 `json:"p99"`
		P999 float64 `json:"p999"`
	} `json:"latency_us"`
	CPU      float64 `json:"server_cpu_us_per_query"`
	Together float64 `json:"cpu_us_per_query"`
}

func (b *bench) startUpstream(ctx context.Context) (err error) {
	b.upstream, err = b.network.client.Start(testbed.Command{
		Path:   "taskset",
		Args:   []string{"-c", clientCPU, filepath.Join(b.tools, "echo"), "-answer", "-listen", clientAddr + ":53"},
		Stderr: os.Stderr,
	})
	if err != nil {
		return err
	}
	return b.awaitAnswer(ctx, b.upstream, clientAddr)
}

// round measures everything once, each trial on a server that has just started.
func (b *bench) round(ctx context.Context, s installed) (sample, error) {
	m := sample{binarySize: float64(s.size)}
	err := b.with(ctx, s, func(p *testbed.Process, took time.Duration) error {
		m[startup] = float64(took) / float64(time.Millisecond)
		return b.rates(ctx, s, p, m)
	})
	if err != nil || s.baseline {
		return m, err
	}
	err = b.with(ctx, s, func(p *testbed.Process, _ time.Duration) error { return b.memory(ctx, s, p, m) })
	return m, err
}

// rates measures hits, then misses.
func (b *bench) rates(ctx context.Context, s installed, p *testbed.Process, m sample) error {
	if err := b.fill(ctx, hitNames); err != nil {
		return err
	}
	hits := []string{"-n", strconv.Itoa(hitNames), "-pid", strconv.Itoa(p.Pid())}
	before, err := proc.CPU(b.upstream.Pid())
	if err != nil {
		return err
	}
	saturated, err := b.load(ctx, append(hits, "-window", strconv.Itoa(window))...)
	if err != nil {
		return fmt.Errorf("hits at saturation: %w", err)
	}
	after, err := proc.CPU(b.upstream.Pid())
	if err != nil {
		return err
	}
	if used := after - before; used > max(b.duration/50, 50*time.Millisecond) {
		return fmt.Errorf("hits at saturation: unexpected misses: the upstream used %v of CPU", used)
	}
	m[hitQPS], m[hitCPU], m[hitTogether] = saturated.QPS, saturated.CPU, saturated.Together
	m[lost] = float64(saturated.Lost + saturated.Mismatched)

	for _, at := range []struct {
		rate                string
		cpu, p50, p99, p999 metric
	}{
		{"1000", cpu1k, p50At1k, p99At1k, p999At1k},
		{"5000", cpu5k, p50At5k, p99At5k, p999At5k},
	} {
		l, err := b.load(ctx, append(hits, "-rate", at.rate, "-busy")...)
		if err != nil {
			return fmt.Errorf("hits at %s/s: %w", at.rate, err)
		}
		m[at.cpu], m[at.p50], m[at.p99], m[at.p999] = l.CPU, l.Latency.P50, l.Latency.P99, l.Latency.P999
		m[lost] += float64(l.Lost + l.Mismatched)
	}
	// Real clients block while they wait for the response.
	many, err := b.load(ctx, append(hits, "-rate", "5000")...)
	if err != nil {
		return fmt.Errorf("hits of a sleeping client: %w", err)
	}
	m[together5k] = many.Together
	single, err := b.load(ctx, append(hits, "-window", "1", "-ports", "1")...)
	if err != nil {
		return fmt.Errorf("hits one at a time: %w", err)
	}
	m[wait] = single.Latency.P50
	if s.baseline {
		return nil
	}
	misses, err := b.load(ctx, "-n", "0", "-first", strconv.Itoa(manyNames), "-window", strconv.Itoa(window),
		"-pid", strconv.Itoa(p.Pid()))
	if err != nil {
		return fmt.Errorf("misses: %w", err)
	}
	m[missQPS], m[missCPU], m[missTogether] = misses.QPS, misses.CPU, misses.Together
	m[missLost] = float64(misses.Lost + misses.Mismatched)
	few, err := b.load(ctx, "-n", "0", "-first", strconv.Itoa(fewMisses), "-rate", "1000", "-pid", strconv.Itoa(p.Pid()))
	if err != nil {
		return fmt.Errorf("misses at 1000/s: %w", err)
	}
	m[missTogether1k], m[missP50] = few.Together, few.Latency.P50
	return nil
}

// memory measures bytes per entry, from the growth in resident memory.
func (b *bench) memory(ctx context.Context, s installed, p *testbed.Process, m sample) error {
	var err error
	if m[rssEmpty], err = resident(p); err != nil {
		return err
	}
	sizes := []struct {
		names int
		rss   metric
	}{{fewNames, rssFew}, {manyNames, rssMany}}
	for _, size := range sizes {
		if err := b.fill(ctx, size.names); err != nil {
			return err
		}
		if m[size.rss], err = resident(p); err != nil {
			return err
		}
	}
	if s.preallocates {
		return nil
	}
	m[bytesPerEntry] = (m[rssMany] - m[rssFew]) / (manyNames - fewNames)
	return nil
}

// with starts a server, waits for its first answer, calls f and stops the server.
func (b *bench) with(ctx context.Context, s installed, f func(p *testbed.Process, took time.Duration) error) (err error) {
	var output bytes.Buffer
	files := map[string][]byte{}
	for name, text := range s.files {
		files[strings.TrimPrefix(filepath.Join(runDir, name), "/run/")] = []byte(text)
	}
	if s.intercepts {
		kubeDNS, err := b.network.kubeDNS.Start(testbed.Command{
			Path: "taskset", Args: []string{"-c", serverCPU, filepath.Join(b.tools, "echo"), "-answer", "-listen", kubeDNSAddr + ":53"},
			Stderr: os.Stderr,
		})
		if err != nil {
			return err
		}
		defer func() { _ = kubeDNS.Stop(context.WithoutCancel(ctx)) }()
		end, err := b.network.addKubeProxy()
		defer func() { _ = end() }()
		if err != nil {
			return fmt.Errorf("install kube-proxy's rules: %w", err)
		}
	}
	begin := time.Now()
	p, err := b.network.server.Start(testbed.Command{
		Path:   "taskset",
		Args:   append([]string{"-c", serverCPU, s.path}, s.args...),
		Stdout: &output,
		Stderr: &output,
		Files:  files,
	})
	if err != nil {
		return err
	}
	defer func() {
		stopping, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
		defer cancel()
		_ = p.Stop(stopping) // the exit status is irrelevant
		if err != nil {
			err = fmt.Errorf("%w; output of %s: %s", err, s.name, bytes.TrimSpace(output.Bytes()))
		}
	}()
	if s.intercepts {
		if err := b.awaitDatapath(ctx, p); err != nil {
			return err
		}
	}
	b.target = serverAddr
	if s.intercepts {
		b.target = clusterIP
	}
	if err := b.awaitAnswer(ctx, p, b.target); err != nil {
		return err
	}
	return f(p, time.Since(begin))
}

// awaitDatapath waits until dnsguard is ready. Until then kube-dns answers the
// ClusterIP.
func (b *bench) awaitDatapath(ctx context.Context, p *testbed.Process) error {
	ctx, cancel := context.WithTimeout(ctx, readyTimeout)
	defer cancel()
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, network, _ string) (net.Conn, error) {
		return b.network.server.Dial(ctx, network, "127.0.0.1:9253")
	}}}
	for {
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://dnsguard/readyz", nil)
		if err != nil {
			return err
		}
		if resp, err := client.Do(req); err == nil {
			_ = resp.Body.Close()
			if resp.StatusCode == http.StatusOK {
				return nil
			}
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("wait for the datapath: %w", ctx.Err())
		case <-p.Done():
			return errors.Join(errors.New("server exited before it was ready"), p.Err())
		case <-time.After(time.Millisecond):
		}
	}
}

// awaitAnswer queries addr until the process p responds.
func (b *bench) awaitAnswer(ctx context.Context, p *testbed.Process, addr string) error {
	ctx, cancel := context.WithTimeout(ctx, readyTimeout)
	defer cancel()
	conn, err := b.network.client.Dial(ctx, "udp", addr+":53")
	if err != nil {
		return fmt.Errorf("dial %s: %w", addr, err)
	}
	defer func() { _ = conn.Close() }()
	query := new(dns.Msg).SetQuestion("ready.bench.example.", dns.TypeA)
	packed, err := query.Pack()
	if err != nil {
		return fmt.Errorf("pack the first query: %w", err)
	}
	buf := make([]byte, 1232)
	for {
		select {
		case <-ctx.Done():
			return fmt.Errorf("wait for the first answer: %w", ctx.Err())
		case <-p.Done():
			return errors.Join(errors.New("server exited before its first answer"), p.Err())
		default:
		}
		// Writes are refused until the server listens.
		if _, err := conn.Write(packed); err == nil {
			if err := conn.SetReadDeadline(time.Now().Add(2 * time.Millisecond)); err != nil {
				return fmt.Errorf("wait for the first answer: %w", err)
			}
			n, err := conn.Read(buf)
			// Check only the rcode: the echo server returns no records, and some servers
			// return SERVFAIL until their first health check.
			if err == nil && n >= 12 && buf[0] == packed[0] && buf[1] == packed[1] && buf[3]&0x0f == 0 {
				return nil
			}
		}
		time.Sleep(500 * time.Microsecond)
	}
}

// resident returns the server's RSS in bytes.
func resident(p *testbed.Process) (float64, error) {
	bytes, err := proc.RSS(p.Pid())
	return float64(bytes), err
}

// fill loads the first n names into the cache.
func (b *bench) fill(ctx context.Context, n int) error {
	l, err := b.load(ctx, "-once", "-n", strconv.Itoa(n), "-window", "20", "-timeout", "5s")
	if err != nil {
		return fmt.Errorf("fill with %d names: %w", n, err)
	}
	if l.Rcodes["NOERROR"] != uint64(n) {
		return fmt.Errorf("fill with %d names: %d lost, rcodes %v", n, l.Lost, l.Rcodes)
	}
	return nil
}

// load runs the generator.
func (b *bench) load(ctx context.Context, args ...string) (*load, error) {
	var stdout, stderr bytes.Buffer
	all := []string{
		"-c", clientCPU, filepath.Join(b.tools, "load"), "-json", "-names", pattern,
		"-server", b.target + ":53", "-duration", b.duration.String(),
	}
	p, err := b.network.client.Start(testbed.Command{
		Path: "taskset", Args: append(all, args...), Stdout: &stdout, Stderr: &stderr,
	})
	if err != nil {
		return nil, err
	}
	select {
	case <-p.Done():
	case <-ctx.Done():
		_ = p.Stop(ctx)
		return nil, ctx.Err()
	}
	if err := p.Err(); err != nil {
		return nil, fmt.Errorf("load: %w: %s", err, bytes.TrimSpace(stderr.Bytes()))
	}
	l := &load{}
	if err := json.Unmarshal(stdout.Bytes(), l); err != nil {
		return nil, fmt.Errorf("read the generator's report: %w", err)
	}
	return l, nil
}

package ctguard

import (
	"context"
	"errors"
	"math/rand/v2"
	"net/netip"
	"sync"
	"time"

	"github.com/dnsguard/dnsguard/internal/util/probe"
)

// Prober queries an endpoint directly, bypassing the Service.
type Prober interface {
	// Probe sends one DNS query and waits for the response until ctx is done. Any rcode shows
	// that the endpoint is alive. The error wraps [ErrNotSent] if the cause is local.
	Probe(ctx context.Context, network string, endpoint netip.AddrPort) (rcode uint16, err error)
}

// ErrNotSent means that a probe did not leave the host, so it says nothing about the endpoint.
var ErrNotSent = probe.ErrNotSent

const (
	// probeTimeout bounds both attempts of a probe. An overloaded pod can be silent for hundreds of
	// milliseconds, so a probe gets as long as a client's query.
	probeTimeout = GracePeriod

	// unknownProbeTimeout applies to an unknown endpoint, which may be ready. Taking a slow one for
	// dead would lose its replies for as long as the watch lags, so it gets the longest that a
	// query can take.
	unknownProbeTimeout = idleAfter

	// maxPeers is the number of other endpoints that are probed for comparison.
	maxPeers = 2
)

// probeResult is the outcome of probing an endpoint.
type probeResult uint8

const (
	inconclusive probeResult = iota // no probe could be sent, or no peer answers either
	responsive
	unresponsive // the endpoint does not answer, but a peer does
)

// probeWithPeers probes an endpoint and, if that fails, some of its peers.
func probeWithPeers(
	ctx context.Context, p Prober, endpoint netip.AddrPort, timeout time.Duration, peers []netip.AddrPort,
) probeResult {
	r := probeTwice(ctx, p, endpoint, timeout)
	if r == unresponsive && !anyAnswers(ctx, p, peers) {
		return inconclusive
	}
	return r
}

func probeOnce(ctx context.Context, p Prober, endpoint netip.AddrPort) error {
	_, err := p.Probe(ctx, "udp", endpoint)
	return err
}

// probeTwice makes up to two attempts, far enough apart that a short burst of loss affects only
// one. It returns early if both fail, for example with ICMP port unreachable.
func probeTwice(ctx context.Context, p Prober, endpoint netip.AddrPort, timeout time.Duration) probeResult {
	var probes sync.WaitGroup
	defer probes.Wait()
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	const attempts = 2
	results := make(chan error, attempts)
	send := func() { results <- probeOnce(ctx, p, endpoint) }
	probes.Go(send)
	retry := time.NewTimer(timeout / 2)
	defer retry.Stop()

	result := unresponsive
	retried := false
	for failed := 0; failed < attempts; {
		// The attempts end with ctx. Selecting on ctx here could discard an answer that
		// arrived while this goroutine was descheduled.
		select {
		case err := <-results:
			if err == nil {
				return responsive
			}
			if errors.Is(err, ErrNotSent) {
				result = inconclusive
			}
			failed++
		case <-retry.C:
		}
		if !retried {
			retried = true
			probes.Go(send)
		}
	}
	return result
}

// anyAnswers probes up to maxPeers endpoints in parallel and reports whether one
// answers.
func anyAnswers(ctx context.Context, p Prober, endpoints []netip.AddrPort) bool {
	rand.Shuffle(len(endpoints), func(i, j int) { endpoints[i], endpoints[j] = endpoints[j], endpoints[i] })
	var probes sync.WaitGroup
	defer probes.Wait()
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()

	results := make(chan error, maxPeers)
	some := endpoints[:min(len(endpoints), maxPeers)]
	for _, at := range some {
		probes.Go(func() { results <- probeOnce(ctx, p, at) })
	}
	for range some {
		if <-results == nil {
			return true
		}
	}
	return false
}

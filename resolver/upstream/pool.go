package upstream

import (
	"context"
	"errors"
	"net"
	"sync"
	"time"

	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/internal/probe"
)

const (
	// poolSize connections carry 4,000 queries a second at a round trip of 1 ms. Only sharedConns of
	// them accept external names, so that slow names cannot block cluster names.
	poolSize, sharedConns = 4, 2
	// poolWait is how long a query waits for an idle connection before it tries an alternative.
	poolWait = 25 * time.Millisecond
	// poolIdleTimeout closes the pool of a node that forwards nothing. It spans several 30 s TTLs.
	poolIdleTimeout = 2 * time.Minute

	// keepaliveInterval is below the idle timeouts of CoreDNS (10 s) and miekg/dns (8 s).
	keepaliveInterval = 7 * time.Second
	// maxConnAge spreads connections over new endpoints.
	maxConnAge = time.Minute
	// proxySyncDelay lets kube-proxy (minSyncPeriod 1 s) remove an endpoint before we reconnect. It
	// is within the 5 s lameduck period of kubeadm's Corefile.
	proxySyncDelay = 2 * time.Second

	connectTimeout         = 2 * time.Second
	minBackoff, maxBackoff = 10 * time.Millisecond, 10 * time.Second
)

// A job has exclusive use of a connection. If it returns an error, the connection is closed.
type job func(net.Conn) error

// pool keeps TCP connections to one ClusterIP. Each runs one job at a time, because CoreDNS handles
// the queries of a connection sequentially.
type pool struct {
	path            *path
	jobs            [numClasses]chan job // unbuffered; idle connections receive
	endpointRemoved broadcast

	mu   sync.Mutex
	idle *time.Timer // closes the connections; nil before the first use
}

func newPool(p *path) *pool {
	return &pool{path: p, jobs: [numClasses]chan job{make(chan job), make(chan job)}}
}

// keepOpen opens the pool if necessary, and keeps it open for poolIdleTimeout.
func (p *pool) keepOpen() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.idle != nil && p.idle.Stop() {
		p.idle.Reset(poolIdleTimeout)
		return
	}
	ctx, cancel := context.WithCancel(p.path.f.ctx)
	p.idle = time.AfterFunc(poolIdleTimeout, cancel)
	for i := range poolSize {
		var external chan job
		if i < sharedConns {
			external = p.jobs[externalName]
		}
		go p.maintain(ctx, external)
	}
}

// maintain keeps one connection open. The old connection serves until its replacement has answered,
// because no new one can be opened while the conntrack table is full.
func (p *pool) maintain(ctx context.Context, external <-chan job) {
	retireOld := func() {}
	for {
		removed := p.endpointRemoved.next()
		conn := p.connect(ctx)
		retireOld()
		if conn == nil {
			return
		}
		serving, retire := context.WithCancel(ctx)
		retireOld = retire
		go func() {
			defer retire()
			p.serve(serving, conn, external)
		}()
		select {
		case <-serving.Done():
		case <-time.After(jitter(maxConnAge)):
		case <-removed:
			sleep(serving, jitter(proxySyncDelay))
		}
	}
}

// connect returns a connection that has answered a probe, or nil once ctx is done.
func (p *pool) connect(ctx context.Context) net.Conn {
	for backoff := minBackoff; ctx.Err() == nil; backoff = min(2*backoff, maxBackoff) {
		dialing, cancel := context.WithTimeout(ctx, connectTimeout)
		conn, err := p.path.dial(dialing)
		cancel()
		if err == nil {
			if p.probe(conn) == nil {
				return conn
			}
			_ = conn.Close()
		}
		if p.path.health() != Unhealthy {
			p.path.suspect()
		}
		sleep(ctx, jitter(backoff))
	}
	return nil
}

// serve runs jobs on conn until one fails or ctx is done, and then closes it.
func (p *pool) serve(ctx context.Context, conn net.Conn, external <-chan job) {
	defer func() { _ = conn.Close() }()
	for {
		var run job
		select {
		case run = <-p.jobs[clusterName]:
		case run = <-external:
		case <-time.After(keepaliveInterval):
			run = p.probe
		case <-ctx.Done():
			return
		}
		if run(conn) != nil {
			return
		}
	}
}

// probeIdle starts a probe on an idle connection, and reports false if there is none.
func (p *pool) probeIdle() bool {
	select {
	case p.jobs[clusterName] <- p.probe:
		return true
	default:
		return false
	}
}

var errProbeRejected = errors.New("probe was refused or the response did not match")

func (p *pool) probe(conn net.Conn) error {
	query, sent := probe.NewQuery(p.path.server.zone), p.path.countQuery()
	msg, err := roundTripTCP(conn, query, defaultTotal)
	if err != nil {
		return err
	}
	rcode, ok := query.Match(msg)
	if !ok || rcode == dnswire.RcodeRefused {
		return errProbeRejected
	}
	p.path.observe(clusterName, rcode, sent)
	return nil
}

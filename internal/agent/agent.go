package agent

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net/netip"
	"os"
	"os/signal"
	"runtime"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/ctguard"
	"github.com/dnsguard/dnsguard/ctguard/ctnetlink"
	"github.com/dnsguard/dnsguard/internal/admin"
	"github.com/dnsguard/dnsguard/internal/config"
	"github.com/dnsguard/dnsguard/internal/freshness"
	"github.com/dnsguard/dnsguard/internal/intercept"
	"github.com/dnsguard/dnsguard/internal/kube"
	"github.com/dnsguard/dnsguard/resolver"
	"github.com/dnsguard/dnsguard/resolver/cache"
	"github.com/dnsguard/dnsguard/resolver/server"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

// Options are what [Run] needs.
type Options struct {
	// Load reads the configuration: at the start, and at each reload.
	Load func() (*config.Config, error)
	// Path is the file that Load reads, and which is watched; empty: there is none.
	Path string
	// Log is where the log goes.
	Log io.Writer
	// Version is dnsguard's own.
	Version string
}

// agent is the running process. After the start only the loop changes it, but for parts that
// several goroutines may use at once.
type agent struct {
	options  Options
	log      *slog.Logger
	level    *slog.LevelVar
	started  time.Time
	shutdown context.CancelFunc // ends the process in order

	// The parts that live as long as the process.
	conditions  *admin.Conditions
	admin       *admin.Server
	cache       *cache.Cache
	resolver    *resolver.Resolver
	server      *server.Server
	interceptor *intercept.Interceptor // nil with intercept.mode none
	guard       *ctguard.Guard         // nil: off
	kernel      *ctnetlink.Table       // the guard's table
	watcher     *kube.Watcher          // nil: there is no cluster
	freshness   *freshness.Tracker     // nil without a watcher
	nodeName    string                 // whose pods are watched
	tasks       sync.WaitGroup

	// What the loop waits for.
	states        chan *kube.State
	changed       chan struct{} // capacity 1: a watch, or an upstream's health
	interceptDone chan error    // the result of interceptor.Run

	// What only the loop knows.
	upstreamCheck  upstreamCheck
	down           bool // see serviceDown
	endpointErrors endpointErrors

	*settings
	forwarder   *upstream.Forwarder
	listening   []netip.AddrPort // the sockets
	nodeInDoubt bool
	reloads     admin.Reloads
}

const (
	// drainTimeout is how long a leaving process waits for answers: an upstream's total
	// deadline and some.
	drainTimeout = 3 * time.Second
	// tickInterval is how often the loop looks after what nobody reports.
	tickInterval = 2 * time.Second
)

// Run is the life of the process: it returns when ctx has ended and everything that was
// received has been answered, or when it cannot start.
func Run(ctx context.Context, o Options) error {
	hangup := make(chan os.Signal, 1) // first of all: without a listener it ends a process
	signal.Notify(hangup, unix.SIGHUP)
	defer signal.Stop(hangup)
	cfg, err := o.Load()
	if err != nil {
		return err
	}
	a := newAgent(o, cfg)
	a.log.Info("starting", "version", o.Version, "config", o.Path, "hash", cfg.Hash())
	ctx, a.shutdown = context.WithCancel(ctx)
	err = a.start(ctx, cfg)
	if err == nil {
		defer a.admin.Start()()
		err = a.loop(ctx, hangup)
	}
	a.shutdown()
	return errors.Join(err, a.close())
}

func newAgent(o Options, cfg *config.Config) *agent {
	a := &agent{
		options: o, started: time.Now(), upstreamCheck: newUpstreamCheck(), endpointErrors: newEndpointErrors(),
		states: make(chan *kube.State), changed: make(chan struct{}, 1),
	}
	a.log, a.level = newLogger(o.Log, cfg.Log)
	a.conditions = admin.NewConditions(a.log)
	a.admin = admin.NewServer(admin.Options{Version: o.Version, Log: a.log, Conditions: a.conditions, Shutdown: func() { a.shutdown() }})
	return a
}

// start makes the parts.
func (a *agent) start(ctx context.Context, cfg *config.Config) error {
	s, err := build(cfg, new(kube.State), readMachine(cfg, machine{}))
	if err != nil {
		return err
	}
	a.settings = s
	if a.cache, err = cache.New(int64(cfg.Cache.Size)); err != nil {
		return err
	}
	if a.forwarder, err = a.newForwarder(s); err != nil {
		return err
	}
	if err := a.openCluster(ctx, cfg.Kubernetes, guarded(cfg)); err != nil {
		return err
	}
	first := a.withFreshness(s.resolverSettings)
	first.Forwarder = a.forwarder
	if a.resolver, err = resolver.New(a.cache, first); err != nil {
		return err
	}
	a.resolver.Observe(a.admin.Observe)
	a.server = server.New(a.resolver, serverConfig(cfg))
	if err := a.openGuard(cfg); err != nil {
		return err
	}
	if a.guard != nil {
		a.tasks.Go(func() { _ = a.guard.Run(ctx) }) // nil, always
	}
	if a.watcher != nil {
		a.tasks.Go(func() { a.watcher.Run(ctx) })
		a.tasks.Go(func() { a.freshness.Run(ctx, a.resolver.Invalidate) })
	}
	if cfg.Intercept.Mode != config.InterceptNone {
		a.interceptor = intercept.New(intercept.Config{Resolver: a.resolver, Conditions: a.conditions, HeartbeatTimeout: cfg.Intercept.HeartbeatTimeout})
		a.interceptDone = make(chan error, 1)
		go func() { a.interceptDone <- a.interceptor.Run(ctx) }()
	}
	return a.update(ctx)
}

// loop has everything follow what happens, until ctx ends.
func (a *agent) loop(ctx context.Context, hangup <-chan os.Signal) error {
	file := make(chan struct{}, 1)
	if a.options.Path != "" {
		a.tasks.Go(func() {
			config.Watch(ctx, a.options.Path, func(error) {
				select {
				case file <- struct{}{}:
				default: // it is read anyway
				}
			})
		})
	}
	tick := time.NewTimer(tickInterval) // no ticker: its ticks may follow at once on a pause of the process
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-file:
			a.reload()
		case <-hangup:
			a.reload()
		case s := <-a.states:
			if err := a.takeCluster(s); err != nil {
				return err
			}
		case <-a.changed:
		case <-a.upstreamCheck.timer.C:
			a.startUpstreamCheck(ctx)
		case r := <-a.upstreamCheck.results:
			a.handleCheckResult(r)
		case flow := <-a.endpointErrors.events:
			a.recordEndpointError(flow)
			continue // there may be many, and pages can wait for the next tick
		case <-tick.C:
			tick.Reset(tickInterval)
			a.takeFiles()
			a.warnUnhealthyEndpoints()
		}
		if err := a.update(ctx); err != nil {
			return err
		}
	}
}

// update has all parts follow the cluster, the settings and the upstreams.
func (a *agent) update(ctx context.Context) error {
	if err := a.listen(ctx); err != nil {
		return err
	}
	a.updateInterceptor()
	a.publish()
	// The reasons not to be ready go last: all parts follow now.
	if a.noUpstream != nil {
		a.upstreamCheck.notReady = "waiting: " + a.noUpstream.Error()
	}
	if a.conditions.NotReady("upstream", a.upstreamCheck.notReady) && a.noUpstream != nil {
		a.log.Info("waiting", "reason", a.noUpstream)
	}
	a.tellWatches()
	return nil
}

// publish gives the admin server a snapshot of the agent.
func (a *agent) publish() {
	a.admin.Publish(&admin.State{
		Config:  a.config,
		Reloads: a.reloads,

		Resolver:  a.resolver,
		Search:    a.resolverSettings.Search,
		Server:    a.server,
		Cache:     a.cache,
		Forwarder: a.forwarder,
		Listening: a.listening,

		Interceptor:   a.interceptor,
		Cilium:        a.machine.cilium,
		CorefileFound: a.machine.coreDNS.found,

		Guard:     a.guard,
		Conntrack: a.kernel,

		Watcher:          a.watcher,
		Cluster:          a.cluster,
		NodeName:         a.nodeName,
		NodeNameMismatch: a.nodeInDoubt,
		NodeAddrs:        a.machine.addrs,

		Service:    a.service,
		NoUpstream: a.noUpstream,
		Unhealthy:  a.endpointErrors.unhealthy(),
	})
}

// wake has the loop look again.
func (a *agent) wake() {
	select {
	case a.changed <- struct{}{}:
	default: // it will
	}
}

// receiveBuffers is the kernel memory of all UDP receive buffers together. It counts against
// the pod's memory limit. A socket has no use for more than 4 MiB: 5,000 small datagrams, or
// 25 ms of a reader's work.
const (
	receiveBuffers   = 16 << 20
	maxReceiveBuffer = 4 << 20
)

func connLimits(cfg *config.Config) server.Limits {
	return server.Limits{Conns: cfg.Limits.TCPConnections, ConnsPerClient: cfg.Limits.TCPConnectionsPerClient}
}

func serverConfig(cfg *config.Config) server.Config {
	readers := min(runtime.GOMAXPROCS(0), 4) // four handle 600,000 queries a second
	return server.Config{
		Limits: connLimits(cfg), Readers: readers,
		ReceiveBuffer: min(receiveBuffers/(readers*max(1, len(cfg.Listen))), maxReceiveBuffer),
	}
}

// listen opens the configured addresses, once an upstream is known. Until then a closed port sends
// clients to their next nameserver at once. With interception there are no sockets.
func (a *agent) listen(ctx context.Context) error {
	if a.config.Intercept.Mode != config.InterceptNone || a.noUpstream != nil || a.listening != nil {
		return nil
	}
	var errs, skipped []error
	for _, addr := range a.config.Listen {
		bound, err := a.server.Listen(ctx, addr)
		if errors.Is(err, unix.EAFNOSUPPORT) && addr.Addr() == netip.IPv6Unspecified() {
			a.log.Warn("not served: this machine has no IPv6", "address", addr.String())
			skipped = append(skipped, err)
			continue
		}
		if err != nil {
			errs = append(errs, err)
			continue
		}
		a.listening = append(a.listening, bound)
		a.log.Info("serving", "address", bound.String())
	}
	if a.listening == nil {
		errs = append(errs, skipped...)
	}
	return errors.Join(errs...)
}

// close answers what has been received, and ends all parts that there are.
func (a *agent) close() error {
	a.log.Info("leaving: answering what was received")
	a.conditions.NotReady("leaving", "the process was told to end")
	var errs []error
	if a.interceptor != nil { // first: it needs the resolver to drain
		errs = append(errs, <-a.interceptDone)
	}
	if a.resolver != nil {
		ctx, cancel := context.WithTimeout(context.Background(), drainTimeout)
		defer cancel()
		errs = append(errs, a.server.Shutdown(ctx), a.resolver.Shutdown(ctx))
	}
	a.tasks.Wait()
	if a.forwarder != nil {
		a.forwarder.Close()
	}
	a.admin.Purges.Flush()
	a.log.Info("left")
	return errors.Join(errs...)
}

// newLogger returns a logger to w whose level can be changed.
func newLogger(w io.Writer, c config.Log) (*slog.Logger, *slog.LevelVar) {
	level := new(slog.LevelVar)
	level.Set(c.Level)
	opts := &slog.HandlerOptions{Level: level}
	if c.Format == config.LogText || c.Format == config.LogAuto && isTerminal(w) {
		return slog.New(slog.NewTextHandler(w, opts)), level
	}
	return slog.New(slog.NewJSONHandler(w, opts)), level
}

func isTerminal(w io.Writer) bool {
	f, ok := w.(*os.File)
	if !ok {
		return false
	}
	_, err := unix.IoctlGetTermios(int(f.Fd()), unix.TCGETS) //nolint:gosec // a file descriptor
	return err == nil
}

//go:build linux

package robustness

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/dnsguard/dnsguard/e2e/robustness/check"
	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// From deploy/daemonset.yaml.
const (
	memoryLimit   = 192 << 20
	goMemoryLimit = "GOMEMLIMIT=96MiB"
)

// readyTimeout allows for the backoff of client-go (a minute) and after a third hang (80 s).
const readyTimeout = 90 * time.Second

// daemon is dnsguard on the guarded node, with the manifest's configuration and real timers.
type daemon struct {
	*testbed.Daemon // the current process
	node            *node
	memory          *testenv.MemoryGroup
	cpu             *testenv.CPUGroup
	logs            []*testbed.LogBuffer // of all processes
	mounting        sync.Mutex           // keeps an edit of the Corefile from meeting a process that starts or exits
}

// launch starts a process with the memory limit and a CPU share of its own, as in a pod.
func (d *daemon) launch() error {
	d.mounting.Lock()
	defer d.mounting.Unlock()
	n := d.node
	serviceEnv := "KUBE_DNS_SERVICE_HOST=" + n.DNS.Addr(true).Addr().String()
	resolvConf := testbed.NodeResolvConf(n.nameservers()...)
	p, err := n.LaunchDaemonWith(n.programs.dnsguard, d.settings(), n.corefile(), resolvConf, goMemoryLimit, serviceEnv)
	if err != nil {
		return err
	}
	d.Daemon = p
	d.logs = append(d.logs, p.Log)
	return errors.Join(d.memory.Add(p.Pid()), d.cpu.Add(p.Pid()))
}

func (d *daemon) settings() string {
	settings := testbed.Intercepting
	if d.node.onDataplane {
		settings = "intercept: {mode: cluster-ip, ebpfDataplane: true}\n"
	}
	if d.node.direct {
		settings += "upstreams: [{servers: [/etc/resolv.conf]}]\n"
	}
	if d.node.rests {
		settings += "guard: {resync: 10s}\n"
	}
	return settings
}

// restart launches a process without waiting for it, since another fault may keep it from
// becoming ready.
func (d *daemon) restart() error {
	if err := d.launch(); err != nil {
		return err
	}
	p := d.Daemon
	endDown := d.node.open(check.Down, "")
	endLaunched := d.node.open(check.Launched, "")
	endLaunched() // the window marks an instant
	d.node.restarts.Go(func() {
		defer endDown()
		awaitReady(d.node.t.Context(), p) // the end of the run reports a daemon that is not ready
	})
	return nil
}

func awaitReady(ctx context.Context, p *testbed.Daemon) error {
	ctx, cancel := context.WithTimeout(ctx, readyTimeout)
	defer cancel()
	if err := p.Await(ctx, func() error { return p.Ready(ctx) }); err != nil {
		return fmt.Errorf("dnsguard: %w", err)
	}
	return nil
}

// awaitRest waits until the guard has stopped listening to conntrack events.
func (d *daemon) awaitRest() error {
	ctx, cancel := context.WithTimeout(d.node.t.Context(), readyTimeout)
	defer cancel()
	time.Sleep(warmUp) // by now it has begun to listen, and the clients have resolved their names
	return d.Await(ctx, func() error {
		listens, err := d.node.Node.HasConntrackListener()
		if listens {
			return errors.New("the guard is not resting")
		}
		return err
	})
}

// kill returns an error if the process has already exited.
func (d *daemon) kill() error {
	d.mounting.Lock()
	defer d.mounting.Unlock()
	select {
	case <-d.Done():
		return fmt.Errorf("dnsguard exited by itself: %w", d.Err())
	default:
		d.Kill()
		return nil
	}
}

// awaitSignalHandler waits until the process can handle SIGTERM, which kills any Go program in its
// first milliseconds. The daemon installs its handler before it logs that it is starting.
func (d *daemon) awaitSignalHandler() error {
	ctx, cancel := context.WithTimeout(d.node.t.Context(), readyTimeout)
	defer cancel()
	return d.Await(ctx, func() error {
		if !strings.Contains(d.Log.String(), "msg=starting") {
			return errors.New("it has not logged its start")
		}
		return nil
	})
}

// shutDown sends SIGTERM, and returns an error unless the process exits with status 0.
func (d *daemon) shutDown() error {
	if err := d.awaitSignalHandler(); err != nil {
		return fmt.Errorf("dnsguard: %w\n%s", err, d.Log)
	}
	d.mounting.Lock()
	defer d.mounting.Unlock()
	return d.Shutdown(d.node.t.Context())
}

package agent

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/dnsguard/dnsguard/datapath"
	"github.com/dnsguard/dnsguard/internal/config"
	"github.com/dnsguard/dnsguard/internal/kube"
	"github.com/dnsguard/dnsguard/iptables"
)

const (
	// tapRetry is how often a tap is tried again that cannot be loaded, or has ended: the
	// kernel looks at the whole program each time.
	tapRetry = time.Minute
	// clusterWait is how long a new process takes no query before it has read the cluster's objects: they
	// may say that it must not.
	clusterWait = 10 * time.Second
	// lockRetry is how often another dnsguard is looked for that has to end first.
	lockRetry = time.Second
)

// ErrLocked tells that another process has the node's lock.
var ErrLocked = errors.New("another dnsguard answers the pods of this node")

// Lock makes this process the one dnsguard that answers the pods of this node, until it closes
// the lock or ends. The error wraps [ErrLocked].
func Lock() (io.Closer, error) {
	l, err := new(net.ListenConfig).Listen(context.Background(), "unix", "@dnsguard") // an abstract socket
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrLocked, err)
	}
	return l, nil
}

// loadTap loads the tap and serves it. It takes nothing before intercept.
func (a *agent) loadTap() {
	if a.lock == nil {
		lock, err := Lock()
		if err != nil {
			a.tapFailed(fmt.Errorf("%w: remove one of the two; until then this one waits", ErrLocked))
			a.nextTap.Reset(lockRetry)
			return
		}
		a.lock = lock
	}
	t, err := datapath.New(datapath.Config{Alive: a.config.Intercept.HeartbeatTimeout, Twins: a.twins})
	if err != nil {
		a.tapFailed(err)
		return
	}
	ended := make(chan error, 1)
	go func() { ended <- serveTap(a.resolver, t) }()          // until closeTap
	a.conditions.NotReady("intercept tap", "not checked yet") // checkTap does, for whoever asks
	a.tap, a.tapEnded, a.tapProblem = t, ended, ""
	a.log.Info("the tap is loaded")
}

// tapFailed tells, once, why there is no tap, and has it tried again.
func (a *agent) tapFailed(err error) {
	a.nextTap.Reset(tapRetry)
	if text := err.Error(); text != a.tapProblem {
		a.tapProblem = text
		a.log.Error("interception", "error", err)
	}
}

func (a *agent) closeTap() {
	if a.tap == nil {
		return
	}
	if err := a.tap.Close(); err != nil {
		a.log.Warn("closing the tap", "error", err)
	}
	a.tap, a.tapEnded, a.intercepted = nil, nil, nil
}

// intercept has the kernel follow the settings, and says why that is not ready. Before an
// upstream has answered, nothing is taken: queries are better off elsewhere. While look-ups are
// watched, the kernel answers no pod, so that all queries come to us.
func (a *agent) intercept() (notReady string) {
	switch {
	case a.config.Intercept.Mode == config.InterceptNone:
		return ""
	case len(a.service) == 0:
		return "waiting: " + a.noService.Error()
	}
	a.conditions.WarnIf(a.notIntercepted != "", "intercept off", "no query is taken: "+a.notIntercepted)
	to, table := a.tapSettings, a.fallbackConfig
	unread := a.watcher != nil && (a.cluster.DNS == nil || !a.watcher.Stats().Synced) && time.Since(a.started) < clusterWait
	if a.unanswered != "" || a.notIntercepted != "" || unread {
		to.Servers = nil
		table.Priority = 0 // the node's own clients are left alone, too
	}
	if !reflect.DeepEqual(table, a.table) {
		a.endFallback()
		a.table = table
		a.runFallback(table)
	}
	a.clients.Store(&a.cluster.Clients)
	defer a.checkTap()
	a.down = a.serviceDown()
	if a.tap != nil {
		a.tap.SetUpstreamDown(a.down)
		a.intercepted = to.Servers
		if err := a.tap.Update(to); err != nil {
			a.closeTap()
			a.tapFailed(err)
		}
	}
	return a.tapProblem
}

// runFallback keeps the fallback's table until endFallback is called. The table stays then.
func (a *agent) runFallback(c iptables.Config) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	a.endFallback = func() {
		cancel()
		<-done
	}
	go func() {
		defer close(done)
		iptables.Run(ctx, c, func(s iptables.Status) {
			select {
			case a.fallbackNews <- s:
			case <-ctx.Done():
			}
		})
	}()
}

// tellFallback tells what the fallback has found.
func (a *agent) tellFallback(s iptables.Status) {
	var served, left []string
	for _, h := range s.Holders {
		if h.Served {
			served = append(served, fmt.Sprintf("%v on %s", h.Addr, h.Interface))
		} else {
			left = append(left, fmt.Sprintf("%v on %s (ip link del %s)", h.Addr, h.Interface, h.Interface))
		}
	}
	a.conditions.WarnIf(len(served) > 0, "intercept NodeLocal", "another process, such as NodeLocal DNSCache, serves "+strings.Join(served, ", ")+": it gets what dnsguard does not answer")
	a.conditions.WarnIf(len(left) > 0, "intercept left-over", "a NodeLocal DNSCache that is gone has left "+strings.Join(left, ", ")+": its address works all the same")
	a.conditions.WarnIf(s.Err != nil, "intercept fallback", fmt.Sprint(s.Err))
}

// podLinks returns the links of pods that the tap knows.
func podLinks(t *datapath.Tap) []datapath.Link {
	return slices.DeleteFunc(t.Stats().Links, func(l datapath.Link) bool { return !l.Pod })
}

// checkTap asks whether the tap works, and keeps the conditions. It is called for each
// page that tells of them, and so costs an idle node nothing.
func (a *agent) checkTap() (works bool) {
	s := a
	if s.tap == nil {
		return false // a condition says why
	}
	problem := ""
	if err := s.tap.Check(); err != nil {
		problem = err.Error()
	}
	a.conditions.NotReady("intercept tap", problem)
	links := podLinks(s.tap)
	var failed []string
	for _, l := range links {
		if l.Err != nil {
			failed = append(failed, l.Err.Error())
		}
	}
	a.conditions.WarnIf(len(failed) > 0, "intercept links", "pods whose queries take the ordinary path: "+strings.Join(failed, "; "))
	hasPods := false
	for _, c := range s.cluster.Clients {
		hasPods = hasPods || !c.HostNetwork
	}
	a.conditions.WarnIf(len(links) == 0 && hasPods, "intercept no links", "no pod of this node has a link that ends here, so all queries take the ordinary path: run dnsguard on the host network; network plugins with ipvlan or SR-IOV have no such links")
	return problem == ""
}

// twins returns the node's pods that NetworkPolicies cannot tell from a client.
func (a *agent) twins(client netip.Addr) (twins []netip.Addr) {
	clients := *a.clients.Load()
	identity := clients[client].Identity
	for addr, other := range clients {
		if identity != "" && other.Identity == identity && addr != client {
			twins = append(twins, addr)
		}
	}
	return twins
}

// Rules returns what the process would put into the kernel, as nft reads it, by the
// configuration and the environment alone.
func Rules(cfg *config.Config) (string, error) {
	if cfg.Intercept.Mode == config.InterceptNone {
		return "", errors.New("intercept.mode is none: nothing is put into the kernel; set it to link-local or cluster-ip")
	}
	s, err := build(cfg, new(kube.State), readMachine(cfg, machine{}))
	if err != nil {
		return "", err
	}
	if len(s.service) == 0 {
		return "", fmt.Errorf("the address of the Service %v is not known; tell it: %s=ADDRESS dnsguard rules", cfg.Kubernetes.DNSService, serviceVariable(cfg.Kubernetes.DNSService))
	}
	return fmt.Sprintf(`# The tap: two tc programs (BPF) at the node's end of each pod's link. They answer
# queries over UDP to port 53 of %v.
# What they leave alone has its ordinary path. It takes this table, which outlives the process:
%s`, s.tapSettings.Servers, s.fallbackConfig.Rules()), nil
}

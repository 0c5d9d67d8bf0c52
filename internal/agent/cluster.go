package agent

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"os"
	"reflect"
	"slices"
	"strings"

	"github.com/dnsguard/dnsguard/internal/config"
	"github.com/dnsguard/dnsguard/internal/freshness"
	"github.com/dnsguard/dnsguard/internal/kube"
)

// openCluster makes what follows the cluster's objects, if the configuration wants that. It
// reads nothing yet.
func (a *agent) openCluster(ctx context.Context, cfg config.Kubernetes, guarded []config.ServiceName) error {
	if cfg.Source == config.SourceNone {
		return nil
	}
	a.nodeName = cmp.Or(cfg.NodeName, os.Getenv("NODE_NAME"))
	c := kube.Config{
		DNSService: kube.Name(cfg.DNSService),
		NodeName:   a.nodeName,
		OnChange: func(s *kube.State) {
			select {
			case a.states <- s:
			case <-ctx.Done():
			}
		},
		OnProblem:       func(kube.Problem) { a.wake() },
		OnServiceChange: func(name kube.Name) { a.freshness.Changed(name) },
	}
	for _, name := range guarded {
		c.Services = append(c.Services, kube.Name(name))
	}
	if cfg.Source == config.SourceFile {
		c.Source = kube.NewFile(cfg.File)
	} else {
		api, err := kube.NewAPI(kube.APIConfig{Kubeconfig: cfg.Kubeconfig, Version: a.options.Version})
		if err != nil {
			return fmt.Errorf("kubernetes: %w", err)
		}
		c.Source = api
	}
	a.watcher = kube.New(c)
	var err error
	a.freshness, err = freshness.New(a.config.ClusterDomain, a.watcher)
	return err
}

// takeCluster has the parts follow what the cluster says. The error is one that would have
// ended a start with the same addresses of the DNS Service, where they were waited for.
func (a *agent) takeCluster(state *kube.State) error {
	if a.guard != nil && state.Guard != nil {
		a.guard.Update(state.Guard) // first: it is urgent
	}
	missing := make([]string, len(state.Missing))
	for i, name := range state.Missing {
		missing[i] = name.String()
	}
	a.conditions.WarnIf(len(missing) > 0, "kubernetes services", "no such Service: "+strings.Join(missing, ", "))
	// A file may say nothing of pods.
	if a.config.Kubernetes.Source == config.SourceAPI && (a.nodeName == "" || state.Clients != nil) {
		problem := nodeProblem(a.nodeName, state.Clients, interfaceAddrs())
		a.conditions.Warn("kubernetes node", problem)
		a.nodeInDoubt = problem != ""
	}
	err := a.useCluster(state)
	if err != nil && a.noUpstream == nil {
		a.log.Error("what was known of the cluster stays in use", "error", err)
		return nil
	}
	return err
}

// tellWatches tells how the watches get on.
func (a *agent) tellWatches() {
	if a.watcher == nil {
		return
	}
	stats := a.watcher.Stats()
	a.conditions.Warn("freshness", serviceWatchWarning(stats.Services.Err))
	if stats.Synced && a.cluster.DNS == nil {
		return // what was read is on its way
	}
	unread, outdated := "", ""
	if !stats.Synced {
		unread = "not read yet: " + strings.Join(unreadWatches(stats), "; ")
	}
	for _, w := range stats.Watches {
		if w.Synced && w.Err != nil {
			outdated = "out of date: " + w.Name + ": " + w.Err.Error()
		}
	}
	if a.conditions.NotReady("kubernetes", unread) && unread != "" {
		a.log.Info("waiting", "reason", "kubernetes: "+unread)
	}
	a.conditions.Warn("kubernetes", outdated)
}

// useCluster has resolver, upstreams and tap follow another state of the cluster.
//
// A DNS Service that is deleted, most likely to be made anew, or has no ClusterIP any more, keeps its
// addresses until it has others: pods go on asking them, and the one that the environment tells may be of
// before a change.
func (a *agent) useCluster(state *kube.State) error {
	if old, now := a.cluster.DNS, state.DNS; old != nil && len(old.ClusterIPs) > 0 && now != nil && len(now.ClusterIPs) == 0 {
		kept, dns := *state, *old
		if !slices.Contains(state.Missing, kube.Name(a.config.Kubernetes.DNSService)) {
			dns.Intercept = now.Intercept
		}
		kept.DNS = &dns
		state = &kept
	}
	next, err := build(a.config, state, readMachine(a.config, a.machine))
	if err != nil {
		return err
	}
	if before := a.service; !slices.Equal(before, next.service) {
		a.log.Info("the DNS Service's addresses are known", "addresses", next.service, "before", before)
	}
	return a.useSettings(next)
}

// takeFiles has upstreams and interception follow what has changed on the node. A configuration that
// was refused may be right by now, as when a resolv.conf was still empty.
func (a *agent) takeFiles() {
	if a.reloads.Err != nil {
		a.reload()
	}
	m := readMachine(a.config, a.machine)
	if reflect.DeepEqual(m.nameservers, a.machine.nameservers) && reflect.DeepEqual(m.coreDNS, a.machine.coreDNS) &&
		m.cilium == a.machine.cilium && m.antrea == a.machine.antrea {
		return
	}
	next, err := build(a.config, a.cluster, m)
	if err == nil {
		err = a.useSettings(next)
	}
	a.log.Info("the node has changed", "nameservers", m.nameservers, "cilium", m.cilium, "error", err)
}

// unreadWatches tells which watches have brought nothing yet, and why: one that cannot get
// on, such as for want of a permission, hides no other.
func unreadWatches(s kube.Stats) (watches []string) {
	for _, w := range s.Watches {
		switch {
		case w.Synced:
		case w.Err != nil:
			watches = append(watches, w.Name+": "+w.Err.Error())
		default:
			watches = append(watches, w.Name)
		}
	}
	return watches
}

// nodeProblem tells what is wrong with the name of the node, by the addresses of its pods.
// Every node has some, and our own pod is one of them: without any, another node's were asked
// for. So they were where none has an address of this machine, as pods on the host network do.
// Where its addresses are not given, nothing is said of that.
func nodeProblem(name string, pods map[netip.Addr]kube.Client, own []netip.Addr) string {
	const remedy = "set it to the name in the cluster (kubectl get nodes) and restart"
	isPod := func(a netip.Addr) bool {
		_, is := pods[a]
		return is
	}
	switch {
	case name == "":
		return "kubernetes.nodeName and $NODE_NAME are empty: this node's pods are not watched, nothing is asked ahead outside of the cluster, and annotations are not seen"
	case len(pods) == 0:
		return fmt.Sprintf("no pod is on node %q (kubernetes.nodeName, $NODE_NAME): no search list is known, and annotations are not seen; %s", name, remedy)
	case len(own) > 0 && !slices.ContainsFunc(own, isPod):
		return fmt.Sprintf("no pod on node %q (kubernetes.nodeName, $NODE_NAME) has an address of this machine: is it another's? Then no search list is known, and annotations are not seen; %s", name, remedy)
	}
	return ""
}

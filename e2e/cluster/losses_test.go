//go:build linux && long

package cluster

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/dnsguard/dnsguard/e2e/kubelab"
	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// event is a failure or an operation that happens while clients send queries.
type event struct {
	name string
	// disruptive means that the control node is expected to lose queries.
	disruptive bool
	// spared, if set, selects the clients that must lose no query with dnsguard.
	spared  func(losses) bool
	prepare func(*fixture)
	run     func(*fixture) // returns once the cluster is stable again
}

// events returns the events in the order in which they run.
func events() []event {
	return []event{
		{name: "CoreDNS is rolled out", disruptive: true, run: (*fixture).rollCoreDNS},
		{
			name:       "a node with one of two CoreDNS pods loses power",
			disruptive: true,
			prepare:    (*fixture).addVictim,
			run:        (*fixture).loseNode,
		},
		{name: "dnsguard is rolled out", spared: podUDP, run: (*fixture).rollGuard},
		{name: "dnsguard is killed (kill -9)", spared: podHits, run: (*fixture).kill},
		{name: "dnsguard hangs for 30 s (SIGSTOP)", run: (*fixture).hang},
		{name: "dnsguard is OOM-killed", run: (*fixture).outOfMemory},
		{name: "a missing dnsguard image is rolled out and reverted", run: (*fixture).wrongImage},
		{name: "an invalid dnsguard ConfigMap is rolled out and reverted", run: (*fixture).wrongConfiguration},
		{name: "the node is drained", run: (*fixture).drain},
		{name: "kubelet is restarted", run: func(w *fixture) { w.restartService("kubelet") }},
		{name: "containerd is restarted", run: func(w *fixture) { w.restartService("containerd") }},
		{name: "kube-proxy is restarted", run: func(w *fixture) { w.restartService("kube-proxy") }},
		{name: "dnsguard is killed while the API server is down", run: (*fixture).loseAPI},
		{name: "dnsguard is killed without tcx", spared: podHits, prepare: (*fixture).withoutTCX, run: (*fixture).kill},
	}
}

// losses counts the queries of one kind of client during one event.
type losses struct {
	guarded    bool // their node has dnsguard
	pod        bool // false for the host network
	ipv6       bool
	kind       string
	lost, sent int
}

// podUDP selects pods' queries over UDP.
func podUDP(l losses) bool { return l.pod && l.kind != "TCP" }

// podHits selects the queries that the kernel cache answers.
func podHits(l losses) bool { return podUDP(l) && !kinds()[l.kind].Unique }

// TestLosses counts the queries that each event loses, on the node with dnsguard and on the
// control.
func TestLosses(t *testing.T) {
	testenv.RequireSpeed(t)
	shared := sharedFixture(t)
	for _, e := range events() {
		t.Run(e.name, func(t *testing.T) {
			w := *shared
			w.t = t
			if e.prepare != nil {
				e.prepare(&w)
			}
			testenv.RealTime(t)
			begin := time.Now()
			stop := w.startClients(kubelab.DNS4, kubelab.DNS6)
			<-time.After(time.Second) // steady state
			e.run(&w)
			<-time.After(queryTimeout + time.Second) // let the last queries time out
			got := stop()
			w.checkLosses(e, got, time.Since(begin))
		})
	}
}

// checkLosses compares the node with dnsguard with the control.
func (w *fixture) checkLosses(e event, got []losses, took time.Duration) {
	with := func(l losses) bool { return l.guarded }
	without := func(l losses) bool { return !l.guarded }
	w.t.Logf("%v: lost with dnsguard %v, without %v", took.Round(time.Second), sum(got, with), sum(got, without))
	for _, l := range got {
		if l.lost > 0 {
			w.t.Logf("  %v", l)
		}
	}
	if e.disruptive {
		for clients, match := range map[string]func(losses) bool{
			"pods over UDP":            podUDP,
			"TCP and the host network": func(l losses) bool { return !l.pod || l.kind == "TCP" },
		} {
			guarded := sum(got, func(l losses) bool { return with(l) && match(l) })
			control := sum(got, func(l losses) bool { return without(l) && match(l) })
			// A tenth of the control's losses or less is typical. The margin is for a loaded host.
			if guarded.share() > control.share()/4+0.002 {
				w.t.Errorf("%s lost %v with dnsguard, and %v on the control", clients, guarded, control)
			}
		}
		if sum(got, func(l losses) bool { return without(l) && podUDP(l) }).lost == 0 {
			w.t.Error("the control's pods lost no query, so the event had no effect")
		}
		return
	}
	w.requireWorkingControl(sum(got, without))
	if e.spared != nil {
		spared := sum(got, func(l losses) bool { return with(l) && e.spared(l) })
		if spared.lost > 0 {
			w.t.Errorf("clients that the event must not affect lost %v", spared)
		}
	}
	// A crash loses the queries in flight, and a hang those until the heartbeat expires.
	// Failing closed would lose a fifth or more. The control shows what host overload
	// costs.
	all := sum(got, with)
	noise := sum(got, without)
	if all.share() > noise.share()+0.05 {
		w.t.Errorf("with dnsguard %v were lost, without %v", all, noise)
	}
}

// requireWorkingControl ends the test if the control has lost many queries in an event that should
// not affect it. A query that fails open is then no better off, which says nothing about dnsguard.
func (w *fixture) requireWorkingControl(control tally) {
	const maxShare = 0.1 // draining the node costs about half of that
	if control.share() <= maxShare {
		return
	}
	rules, err := kubelab.Output(w.timeout(), w.without.Namespace, "nft", "list", "ruleset")
	w.t.Logf("the control's rules (error: %v):\n%s", err, rules)
	w.t.Log(w.kubectl("-n", "kube-system", "get", "endpointslices", "-o", "yaml"))
	testenv.Inconclusive(w.t, "the control lost %v; the cluster itself is broken", control)
}

// tally counts lost and sent queries.
type tally struct{ lost, sent int }

func (t tally) share() float64 { return float64(t.lost) / float64(max(t.sent, 1)) }

func (t tally) String() string { return fmt.Sprintf("%d of %d", t.lost, t.sent) }

func sum(all []losses, of func(losses) bool) (t tally) {
	for _, l := range all {
		if of(l) {
			t.lost += l.lost
			t.sent += l.sent
		}
	}
	return t
}

func (l losses) String() string {
	node := "without"
	if l.guarded {
		node = "with"
	}
	place := "host network"
	if l.pod {
		place = "pod"
	}
	family := "IPv4"
	if l.ipv6 {
		family = "IPv6"
	}
	return fmt.Sprintf("%s dnsguard, %s, %s, %s: %v", node, place, family, l.kind, tally{lost: l.lost, sent: l.sent})
}

const (
	// queryTimeout is how long a client waits. glibc waits 5 s.
	queryTimeout = 3 * time.Second
	// maxLoadDuration bounds a load if an event never completes.
	maxLoadDuration = 10 * time.Minute
	// apiName exists in every cluster.
	apiName = "kubernetes.default.svc.cluster.local."
	// Every name under uncached exists, with TTL 0.
	uncached = "uncached.example.com."
)

// kinds returns the kinds of client. The rates are low enough for two cores.
func kinds() map[string]testbed.Load {
	return map[string]testbed.Load{
		"fixed ports":            {Rate: 20, Sockets: 8, Names: []string{apiName}},
		"new ports":              {Rate: 20, Names: []string{apiName}},
		"fixed ports, new names": {Rate: 15, Sockets: 8, Names: []string{uncached}, Unique: true},
		"new ports, new names":   {Rate: 15, Names: []string{uncached}, Unique: true},
		"TCP":                    {Rate: 5, TCP: true, Names: []string{apiName}},
	}
}

// startClients starts every kind of client on both nodes, for each server. stop ends
// them and returns their losses.
func (w *fixture) startClients(servers ...netip.AddrPort) (stop func() []losses) {
	ctx, cancel := context.WithCancel(w.t.Context())
	var running sync.WaitGroup
	var mu sync.Mutex
	var all []losses
	runClient := func(n *node, ns *testbed.Namespace, kind string, load testbed.Load) {
		r, err := load.Run(ctx, ns)
		if !errors.Is(err, context.Canceled) {
			w.t.Errorf("%s on %s ended: %v", kind, ns, err)
			return
		}
		l := losses{guarded: n == w.with, pod: ns == n.pod, ipv6: load.Server == kubelab.DNS6, kind: kind}
		l.lost = r.Lost + r.Wrong
		for _, count := range r.Rcodes {
			l.lost += count
		}
		l.sent = l.lost + r.Answered
		mu.Lock()
		defer mu.Unlock()
		all = append(all, l)
	}

	for _, n := range []*node{w.with, w.without} {
		for _, ns := range []*testbed.Namespace{n.pod, n.Namespace} {
			for _, server := range servers {
				for kind, load := range kinds() {
					load.Server = server
					load.Timeout = queryTimeout
					load.Queries = load.Rate * int(maxLoadDuration.Seconds())
					running.Go(func() { runClient(n, ns, kind, load) })
				}
			}
		}
	}
	return func() []losses {
		cancel()
		running.Wait()
		return all
	}
}

// rollCoreDNS restarts the Deployment and waits until the old pods have finished their
// lameduck period.
func (w *fixture) rollCoreDNS() {
	old := strings.Fields(w.kubectl("-n", "kube-system", "get", "pods", "-l", dnsLabel, "-o", "name"))
	w.kubectl("-n", "kube-system", "rollout", "restart", "deploy/coredns")
	w.kubectl("-n", "kube-system", "rollout", "status", "deploy/coredns")
	w.kubectl(append([]string{"-n", "kube-system", "wait", "--for=delete", "--timeout=2m"}, old...)...)
}

// victim is the node that loses power.
const victim = "n3"

// addVictim adds a third node and moves a CoreDNS pod there.
func (w *fixture) addVictim() {
	_, err := w.AddNodes(w.timeout(), victim)
	w.must(err)
	w.kubectl("label", "node", victim, "dnsguard.io/off=true")
	w.kubectl("cordon", w.with.Name, w.without.Name)
	w.kubectl("-n", "kube-system", "delete", "pod", w.podOn(w.without, dnsLabel).Metadata.Name)
	w.kubectl("-n", "kube-system", "rollout", "status", "deploy/coredns")
	w.kubectl("uncordon", w.with.Name, w.without.Name)
}

// dnsLabel selects the CoreDNS pods.
const dnsLabel = "k8s-app=kube-dns"

// loseNode powers the third node off and waits until its endpoint is not ready.
func (w *fixture) loseNode() {
	w.t.Cleanup(func() {
		w.kubectl("delete", "node", victim)
		w.kubectl("delete", "pods", "-A", "--field-selector=spec.nodeName="+victim, "--force", "--grace-period=0")
		w.kubectl("-n", "kube-system", "rollout", "status", "deploy/coredns")
	})
	w.must(w.Node(victim).PowerOff())
	w.await("an endpoint that is not ready", func(context.Context) error {
		ready := w.kubectl("-n", "kube-system", "get", "endpointslices",
			"-l", "kubernetes.io/service-name=kube-dns", "-o", "jsonpath={..conditions.ready}")
		if !strings.Contains(ready, "false") {
			return errors.New(ready)
		}
		return nil
	})
}

func (w *fixture) rollGuard() {
	w.kubectl("-n", "kube-system", "rollout", "restart", "ds/dnsguard")
	w.kubectl("-n", "kube-system", "rollout", "status", "ds/dnsguard")
}

// guard returns dnsguard's pod and process.
func (w *fixture) guard() (p pod, pid int) {
	p = w.podOn(w.with, guardLabel)
	pid, err := kubelab.Container(p.Status.ContainerStatuses[0].ContainerID)
	w.must(err)
	return p, pid
}

func (w *fixture) hang() {
	_, pid := w.guard()
	w.must(syscall.Kill(pid, syscall.SIGSTOP))
	<-time.After(30 * time.Second)
	w.must(syscall.Kill(pid, syscall.SIGCONT))
}

func (w *fixture) kill() {
	w.untilRestarted(func(pid int) { w.must(syscall.Kill(pid, syscall.SIGKILL)) })
}

// untilRestarted calls do with dnsguard's PID and waits for the restarted container to
// be ready.
func (w *fixture) untilRestarted(do func(pid int)) {
	p, pid := w.guard()
	do(pid)
	name := "pod/" + p.Metadata.Name
	restarts := p.Status.ContainerStatuses[0].RestartCount
	restarted := fmt.Sprintf("--for=jsonpath={.status.containerStatuses[0].restartCount}=%d", restarts+1)
	w.kubectl("-n", "kube-system", "wait", name, "--timeout=2m", restarted)
	w.kubectl("-n", "kube-system", "wait", name, "--timeout=2m", "--for=condition=Ready")
}

// outOfMemory triggers the OOM killer in dnsguard's cgroup.
func (w *fixture) outOfMemory() {
	w.untilRestarted(func(pid int) { w.must(w.with.FillMemory(w.timeout(), pid)) })
}

// wrongImage rolls out an image that does not exist, and reverts.
func (w *fixture) wrongImage() {
	w.apply(strings.Replace(manifest(w.t), kubelab.ReleaseVersion, "none", 1))
	w.await("a pod that waits for its image", func(context.Context) error {
		reasons := w.kubectl("-n", "kube-system", "get", "pods", "-l", guardLabel, "-o", "jsonpath={..waiting.reason}")
		if !strings.Contains(reasons, "ImagePull") {
			return errors.New(reasons)
		}
		return nil
	})
	w.apply(manifest(w.t))
	w.kubectl("-n", "kube-system", "rollout", "status", "ds/dnsguard")
}

// wrongConfiguration applies an invalid ConfigMap, restarts the pods although they
// have rejected it, and reverts.
func (w *fixture) wrongConfiguration() {
	w.apply(strings.Replace(manifest(w.t), "mode: cluster-ip", "mode: all", 1))
	w.await("the file to be rejected", func(context.Context) error {
		metrics := w.kubectl("get", "--raw", w.metricsPath(w.with))
		if !strings.Contains(metrics, "\ndnsguard_config_valid 0") {
			return errors.New("not yet")
		}
		return nil
	})
	w.kubectl("-n", "kube-system", "rollout", "restart", "ds/dnsguard")
	w.await("a container that cannot start", func(context.Context) error {
		reasons := w.kubectl("-n", "kube-system", "get", "pods", "-l", guardLabel, "-o", "jsonpath={..waiting.reason}")
		if !strings.Contains(reasons, "CrashLoop") {
			return errors.New(reasons)
		}
		return nil
	})
	w.apply(manifest(w.t))
	w.kubectl("-n", "kube-system", "rollout", "status", "ds/dnsguard")
}

func (w *fixture) drain() {
	w.kubectl("drain", w.with.Name, "--ignore-daemonsets", "--delete-emptydir-data")
	w.kubectl("-n", "kube-system", "rollout", "status", "deploy/coredns")
	w.kubectl("uncordon", w.with.Name)
}

// restartService kills a service on both nodes and waits until it works again.
func (w *fixture) restartService(name string) {
	for _, n := range []*node{w.with, w.without} {
		old, err := n.Process(name)
		w.must(err)
		w.must(syscall.Kill(old, syscall.SIGKILL))
		w.await("a new "+name, func(context.Context) error {
			if current, err := n.Process(name); err != nil || current == old {
				return fmt.Errorf("%d, %w", current, err)
			}
			return nil
		})
	}
	w.await("kubelet and containerd to work", func(ctx context.Context) error {
		_, err := w.Kubectl(ctx, "-n", "kube-system", "exec", "ds/dnsguard", "--", "dnsguard", "version")
		return err
	})
}

// loseAPI makes dnsguard start while the API server is down.
func (w *fixture) loseAPI() {
	pid := w.process(w.with, guardLabel)
	w.KillAPI()
	w.must(syscall.Kill(pid, syscall.SIGKILL))
	w.await("a new dnsguard", func(context.Context) error {
		if current, err := w.with.Process("dnsguard"); err != nil || current == pid {
			return fmt.Errorf("%d, %w", current, err)
		}
		return nil
	})
	<-time.After(5 * time.Second) // run without the API server
	w.must(w.StartAPI(w.timeout()))
	w.kubectl("-n", "kube-system", "wait", "pod", "-l", guardLabel, "--for=condition=Ready", "--timeout=2m")
}

// withoutTCX makes dnsguard attach with clsact, by denying it tcx with the seccomp profile from
// node.sh.
func (w *fixture) withoutTCX() {
	w.t.Cleanup(func() {
		w.apply(manifest(w.t))
		w.kubectl("-n", "kube-system", "rollout", "status", "ds/dnsguard")
	})
	const noTCX = "{type: Localhost, localhostProfile: no-tcx.json}"
	w.apply(strings.Replace(manifest(w.t), "{type: RuntimeDefault}", noTCX, 1))
	w.kubectl("-n", "kube-system", "rollout", "status", "ds/dnsguard")
	w.await("a clsact qdisc", func(ctx context.Context) error {
		out, err := kubelab.Output(ctx, w.with.Namespace, "tc", "qdisc", "show")
		if err == nil && !strings.Contains(out, "clsact") {
			err = errors.New(out)
		}
		return err
	})
}

package cluster

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"net/netip"
	"os"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/dnsguard/dnsguard/e2e/kubelab"
	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

var lossesFile = flag.String("losses", "", "play the events beside kube-proxy in both modes, and write what was lost into this file")

// event is what happens to a cluster while its clients ask.
type event struct {
	name string
	// hurts: a node without dnsguard loses queries by it.
	hurts   bool
	prepare func(*world)
	play    func(*world) // until all is well again, or has come to rest
}

// events are played in this order.
func events() []event {
	return []event{
		{name: "CoreDNS is rolled out", hurts: true, play: (*world).rollCoreDNS},
		{name: "a node with one of two CoreDNS pods loses its power", hurts: true, prepare: (*world).addVictim, play: (*world).loseNode},
		{name: "dnsguard is rolled out", play: (*world).rollGuard},
		{name: "dnsguard is killed (kill -9)", play: (*world).kill},
		{name: "dnsguard hangs for 30 s (SIGSTOP)", play: (*world).hang},
		{name: "dnsguard is killed at its memory limit", play: (*world).outOfMemory},
		{name: "dnsguard's new image does not exist; undone", play: (*world).wrongImage},
		{name: "dnsguard's ConfigMap is broken, and rolled out; mended", play: (*world).wrongConfiguration},
		{name: "the node is drained", play: (*world).drain},
		{name: "kubelet is restarted", play: func(w *world) { w.restartService("kubelet") }},
		{name: "containerd is restarted", play: func(w *world) { w.restartService("containerd") }},
		{name: "kube-proxy is restarted", play: func(w *world) { w.restartService("kube-proxy") }},
		{name: "the API server is away, and dnsguard is killed meanwhile", play: (*world).loseAPI},
	}
}

// TestLosses plays each event and counts the queries that clients lose, which ask once
// each: on a node with dnsguard, and at the same time on one without it.
func TestLosses(t *testing.T) {
	testenv.RequireSpeed(t)
	if *lossesFile == "" {
		playAll(t, sharedWorld(t))
		return
	}
	var report report
	for _, mode := range []string{"nftables", "iptables"} {
		w := newWorld(t, mode)
		report.add(mode, playAll(t, w))
		w.must(w.Close())
		w.must(os.WriteFile(*lossesFile, []byte(report.String()), 0o644))
	}
}

// losses are what the clients of one kind lost in an event.
type losses struct {
	event      string
	guarded    bool // their node has dnsguard
	pod        bool // they are in a pod, not on the node's own network
	ipv6       bool
	kind       string
	lost, sent int
}

// playAll plays every event, each as a subtest.
func playAll(t *testing.T, shared *world) (all []losses) {
	for _, e := range events() {
		t.Run(e.name, func(t *testing.T) {
			w := *shared
			w.t = t
			if e.prepare != nil {
				e.prepare(&w)
			}
			begin := time.Now()
			stop := w.ask(kubelab.DNS4, kubelab.DNS6)
			<-time.After(time.Second) // of ordinary life
			e.play(&w)
			<-time.After(patience + time.Second) // until what was asked last is lost, or not
			got := stop()
			for i := range got {
				got[i].event = e.name
			}
			all = append(all, got...)
			w.judge(e, got, time.Since(begin))
		})
	}
	return all
}

// judge compares what was lost with dnsguard with what was lost without it.
func (w *world) judge(e event, got []losses, took time.Duration) {
	with := func(l losses) bool { return l.guarded }
	without := func(l losses) bool { return !l.guarded }
	w.t.Logf("%v: lost with dnsguard %v, without %v", took.Round(time.Second), sum(got, with), sum(got, without))
	for _, l := range got {
		if l.lost > 0 {
			w.t.Logf("  %v", l)
		}
	}
	cached := sum(got, func(l losses) bool { return l.guarded && l.pod && l.kind != "TCP" })
	other := sum(got, func(l losses) bool { return !l.guarded && l.pod && l.kind != "TCP" })
	if e.hurts {
		if other.lost == 0 {
			w.t.Error("pods without dnsguard lost nothing: the event shows nothing")
		}
		// A tenth of that is usual, and less; the rest is for a busy machine.
		if cached.share() > other.share()/4+0.002 {
			w.t.Errorf("pods with dnsguard lost %v, not much less than %v without", cached, other)
		}
		return
	}
	// What was in the hands of a process that died is lost, and what came until the kernel
	// noticed that it hangs. An outage until the next start would be a fifth of all, and more.
	// A machine that is too busy loses queries of both nodes.
	if all, noise := sum(got, with), sum(got, without); all.share() > noise.share()+0.05 {
		w.t.Errorf("with dnsguard %v were lost, without %v", all, noise)
	}
}

// tally is a number of lost queries, of how many.
type tally struct{ lost, sent int }

func (t tally) share() float64 { return float64(t.lost) / float64(max(t.sent, 1)) }

func (t tally) String() string { return fmt.Sprintf("%d of %d", t.lost, t.sent) }

func sum(all []losses, of func(losses) bool) (t tally) {
	for _, l := range all {
		if of(l) {
			t.lost, t.sent = t.lost+l.lost, t.sent+l.sent
		}
	}
	return t
}

func (l losses) String() string {
	node, place, family := "without", "node's own network", "IPv4"
	if l.guarded {
		node = "with"
	}
	if l.pod {
		place = "pod"
	}
	if l.ipv6 {
		family = "IPv6"
	}
	return fmt.Sprintf("%s dnsguard, %s, %s, %s: %v", node, place, family, l.kind, tally{l.lost, l.sent})
}

const (
	// patience is how long a client waits for an answer: libc's is 5 s.
	patience = 3 * time.Second
	// longest bounds a load, should an event not end.
	longest = 10 * time.Minute
	// apiName exists in every cluster.
	apiName = "kubernetes.default.svc.cluster.local."
	// uncached exists outside of the cluster below any label, with TTL 0: each question
	// goes all the way.
	uncached = "uncached.example.com."
)

// kinds are the ways in which clients ask. Rates are moderate: two cores carry them all,
// the cluster too.
func kinds() map[string]testbed.Load {
	return map[string]testbed.Load{
		"fixed ports":            {Rate: 20, Sockets: 8, Names: []string{apiName}},
		"new ports":              {Rate: 20, Names: []string{apiName}},
		"fixed ports, new names": {Rate: 15, Sockets: 8, Names: []string{uncached}, Unique: true},
		"new ports, new names":   {Rate: 15, Names: []string{uncached}, Unique: true},
		"TCP":                    {Rate: 5, TCP: true, Names: []string{apiName}},
	}
}

// ask starts clients of every kind on both nodes, for each server. stop ends them and returns
// what they lost.
func (w *world) ask(servers ...netip.AddrPort) (stop func() []losses) {
	ctx, cancel := context.WithCancel(w.t.Context())
	var running sync.WaitGroup
	var mu sync.Mutex
	var all []losses
	for _, n := range []*node{w.with, w.without} {
		for _, ns := range []*testbed.Namespace{n.pod, n.Namespace} {
			for _, server := range servers {
				for kind, load := range kinds() {
					load.Server, load.Timeout = server, patience
					load.Queries = load.Rate * int(longest.Seconds())
					running.Go(func() {
						r, err := load.Run(ctx, ns)
						if !errors.Is(err, context.Canceled) {
							w.t.Errorf("%s on %s ended: %v", kind, ns, err)
							return
						}
						l := losses{guarded: n == w.with, pod: ns == n.pod, ipv6: server == kubelab.DNS6, kind: kind}
						l.lost = r.Lost + r.Wrong
						for _, count := range r.Rcodes {
							l.lost += count
						}
						l.sent = l.lost + r.Answered
						mu.Lock()
						defer mu.Unlock()
						all = append(all, l)
					})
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

// rollCoreDNS replaces the pods, and waits until the old ones have gone: they answer for some
// seconds after the new ones do.
func (w *world) rollCoreDNS() {
	old := strings.Fields(w.kubectl("-n", "kube-system", "get", "pods", "-l", dnsLabel, "-o", "name"))
	w.kubectl("-n", "kube-system", "rollout", "restart", "deploy/coredns")
	w.kubectl("-n", "kube-system", "rollout", "status", "deploy/coredns")
	w.kubectl(append([]string{"-n", "kube-system", "wait", "--for=delete", "--timeout=2m"}, old...)...)
}

// victim is the node that loses its power.
const victim = "n3"

// addVictim adds a third node and moves a CoreDNS pod there.
func (w *world) addVictim() {
	_, err := w.AddNodes(w.soon(), victim)
	w.must(err)
	w.kubectl("label", "node", victim, "dnsguard.io/off=true")
	w.kubectl("cordon", w.with.Name, w.without.Name)
	w.kubectl("-n", "kube-system", "delete", "pod", w.podOn(w.without, dnsLabel).Metadata.Name)
	w.kubectl("-n", "kube-system", "rollout", "status", "deploy/coredns")
	w.kubectl("uncordon", w.with.Name, w.without.Name)
}

// dnsLabel is that of CoreDNS's pods.
const dnsLabel = "k8s-app=kube-dns"

// loseNode ends the third node, and waits until the cluster has noticed.
func (w *world) loseNode() {
	w.t.Cleanup(func() {
		w.kubectl("delete", "node", victim)
		w.kubectl("delete", "pods", "-A", "--field-selector=spec.nodeName="+victim, "--force", "--grace-period=0")
		w.kubectl("-n", "kube-system", "rollout", "status", "deploy/coredns")
	})
	w.must(w.Node(victim).PowerOff())
	w.await("an endpoint that is not ready", func(context.Context) error {
		ready := w.kubectl("-n", "kube-system", "get", "endpointslices", "-l", "kubernetes.io/service-name=kube-dns", "-o", "jsonpath={..conditions.ready}")
		if !strings.Contains(ready, "false") {
			return errors.New(ready)
		}
		return nil
	})
}

func (w *world) rollGuard() {
	w.kubectl("-n", "kube-system", "rollout", "restart", "ds/dnsguard")
	w.kubectl("-n", "kube-system", "rollout", "status", "ds/dnsguard")
}

// guard returns dnsguard's pod and process.
func (w *world) guard() (p pod, pid int) {
	p = w.podOn(w.with, guardLabel)
	pid, err := kubelab.Container(p.Status.ContainerStatuses[0].ContainerID)
	w.must(err)
	return p, pid
}

func (w *world) hang() {
	_, pid := w.guard()
	w.must(syscall.Kill(pid, syscall.SIGSTOP))
	<-time.After(30 * time.Second)
	w.must(syscall.Kill(pid, syscall.SIGCONT))
}

func (w *world) kill() {
	w.untilRestarted(func(pid int) { w.must(syscall.Kill(pid, syscall.SIGKILL)) })
}

// untilRestarted does something to dnsguard's process, and waits for the next.
func (w *world) untilRestarted(do func(pid int)) {
	p, pid := w.guard()
	do(pid)
	name := "pod/" + p.Metadata.Name
	w.kubectl("-n", "kube-system", "wait", name, "--timeout=2m", fmt.Sprintf("--for=jsonpath={.status.containerStatuses[0].restartCount}=%d", p.Status.ContainerStatuses[0].RestartCount+1))
	w.kubectl("-n", "kube-system", "wait", name, "--timeout=2m", "--for=condition=Ready")
}

// outOfMemory fills dnsguard's cgroup with a file in memory, which only the end of a
// process makes room for.
func (w *world) outOfMemory() {
	w.untilRestarted(func(pid int) { w.must(w.with.FillMemory(w.soon(), pid)) })
}

// wrongImage installs a version that is not there, and the old one again.
func (w *world) wrongImage() {
	w.apply(strings.Replace(manifest(w.t), "image: localhost/dnsguard:dev", "image: localhost/dnsguard:none", 1))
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

// wrongConfiguration breaks the ConfigMap, rolls the DaemonSet in spite of what that says,
// and mends it.
func (w *world) wrongConfiguration() {
	w.apply(strings.Replace(manifest(w.t), "mode: cluster-ip", "mode: all", 1))
	w.await("the refusal", func(context.Context) error {
		if w.metric(w.guardPage(), "dnsguard_config_last_reload_successful") != 0 {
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

func (w *world) drain() {
	w.kubectl("drain", w.with.Name, "--ignore-daemonsets", "--delete-emptydir-data")
	w.kubectl("-n", "kube-system", "rollout", "status", "deploy/coredns")
	w.kubectl("uncordon", w.with.Name)
}

// restartService kills a program of both nodes, which is started again, and waits until
// the nodes work.
func (w *world) restartService(name string) {
	for _, n := range []*node{w.with, w.without} {
		old, err := n.Process(name)
		w.must(err)
		w.must(syscall.Kill(old, syscall.SIGKILL))
		w.await("a new "+name, func(context.Context) error {
			if young, err := n.Process(name); err != nil || young == old {
				return fmt.Errorf("%d, %w", young, err)
			}
			return nil
		})
	}
	w.await("kubelet and containerd to work", func(ctx context.Context) error {
		_, err := w.Kubectl(ctx, "-n", "kube-system", "exec", "ds/dnsguard", "--", "dnsguard", "version")
		return err
	})
}

// loseAPI takes the API server away; a dnsguard that starts meanwhile hears nothing of the
// cluster.
func (w *world) loseAPI() {
	pid := w.process(w.with, guardLabel)
	w.KillAPI()
	w.must(syscall.Kill(pid, syscall.SIGKILL))
	w.await("a new dnsguard", func(context.Context) error {
		if young, err := w.with.Process("dnsguard"); err != nil || young == pid {
			return fmt.Errorf("%d, %w", young, err)
		}
		return nil
	})
	<-time.After(5 * time.Second) // of life without it
	w.must(w.StartAPI(w.soon()))
	w.kubectl("-n", "kube-system", "wait", "pod", "-l", guardLabel, "--for=condition=Ready", "--timeout=2m")
}

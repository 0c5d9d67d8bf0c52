//go:build linux

package robustness

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/sync/errgroup"

	"github.com/dnsguard/dnsguard/e2e/robustness/check"
	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// fault is something that goes wrong for a while. Its functions are optional, and run on
// both nodes at once.
type fault struct {
	name        string
	target      target
	usualLength time.Duration // 0 for an instant
	states      []check.State // what the checker is told; without any, it expects no effect
	denies      []string      // the pods that a policy denies meanwhile

	start, end action
	sustain    func(context.Context, *node) error // runs in between
}

type action func(*node) error

// target is what a fault acts on. Faults with the same target do not overlap.
type target string

const (
	process       target = "daemon"
	annotation    target = "annotation"
	device        target = "device"
	dnsPods       target = "CoreDNS pods"
	upstream      target = "resolver"
	network       target = "network"
	netfilter     target = "node's netfilter"
	apiServer     target = "API server"
	services      target = "Services"
	policies      target = "policies"
	neighbor      target = "neighbor"
	plugin        target = "network plugin"
	guard         target = "conntrack guard"
	configuration target = "configuration"
)

// disruptsControl reports whether the exact moment of the fault decides the fate of a
// lookup on the control too.
func (f *fault) disruptsControl() bool {
	failing := states{check.Outage, check.Lossy, check.Unsynced, check.PartlyUnsynced}
	return slices.Contains([]target{upstream, network, netfilter, policies}, f.target) ||
		slices.ContainsFunc(f.states, func(s check.State) bool { return slices.Contains(failing, s) })
}

func (f *fault) lasting(d time.Duration) *fault {
	f.usualLength = d
	return f
}

// ebpfDataplane is no fault, and is never drawn. If a schedule has it, both nodes run the model of
// Cilium from the start, with translation at the socket and a tunnel.
var ebpfDataplane = &fault{name: "ebpf-dataplane", target: plugin}

// restingGuard is no fault either. If a schedule has it, the faults begin only once the guard is
// resting. The lost queries of denied pods would prevent that, so those pods start then too.
var restingGuard = &fault{name: "resting-guard", target: guard}

func faultNamed(name string) *fault {
	all := slices.Concat([]*fault{ebpfDataplane, restingGuard, direct, direct6}, faults, directFaults)
	if i := slices.IndexFunc(all, func(f *fault) bool { return f.name == name }); i >= 0 {
		return all[i]
	}
	return nil
}

// usual is the length of most faults. It exceeds the bounds of the exceptions by a round of
// lookups, and is longer than any client's pause.
const usual = 10 * time.Second

type states = []check.State

// faults lists all faults. Their order decides which schedule a seed gives.
var faults = []*fault{
	policyFault("policy", 35*time.Second, "udp", "tcp-pinned", "link-local", "pooled6"), // longer than a lease

	daemonFault("starve", usual, throttle, func(d *daemon) error { return d.cpu.Unthrottle() }, check.Starved),
	daemonFault("hang", usual, signal(syscall.SIGSTOP), signal(syscall.SIGCONT), check.Hung),
	daemonFault("kill", quietTime, (*daemon).kill, (*daemon).restart, check.Killed, check.Down),
	daemonFault("upgrade", quietTime, (*daemon).shutDown, (*daemon).restart, check.Down),
	daemonFault("restart", 0, (*daemon).shutDown, (*daemon).restart, check.Down), // as for a new configuration
	// CoreDNS would reject the file and keep its configuration, so only dnsguard gets it.
	daemonFault("corefile-broken", usual, breakCorefile, mountCorefile),
	{name: "delete-dnsguard0", target: device, states: states{check.DeviceDeleted}, start: onDaemon(deleteDevice)},
	{
		name:        "switch-off",
		target:      annotation,
		usualLength: usual,
		states:      states{check.SwitchedOff},
		start:       update(func(o *objects) { o.switchedOff = true }),
		end:         update(func(o *objects) { o.switchedOff = false }),
	},

	dnsFault("dns-hang", onReplicas(replicas, (*testbed.DNSPod).Hang), resume(replicas),
		check.Outage, check.CoreDNSLags, check.CoreDNSHung),
	dnsFault("dns-hang-one", onReplicas(1, (*testbed.DNSPod).Hang), resume(1),
		check.Lossy, check.CoreDNSLags, check.CoreDNSHung),
	dnsFault("dns-crash", onReplicas(replicas, (*testbed.DNSPod).Crash), replace(replicas), check.Outage),
	dnsFault("dns-crash-one", onReplicas(1, (*testbed.DNSPod).Crash), replace(1), check.Lossy),
	dnsFault("dns-power-loss", onReplicas(replicas, (*testbed.DNSPod).Kill), replace(replicas), check.Outage),
	dnsFault("dns-power-loss-one", onReplicas(1, (*testbed.DNSPod).Kill), replace(1), check.Lossy),
	dnsFault("dns-scale-to-zero", scaleToZero, replace(replicas), check.Outage, check.NoEndpoints),
	dnsFault("dns-reinstall",
		sequence(scaleToZero, update(func(o *objects) { o.dnsDeleted = true })),
		sequence(update(func(o *objects) { o.dnsDeleted = false }), replace(replicas)),
		check.Outage, check.ServiceDeleted),
	{name: "dns-rollout", target: dnsPods, start: rollOut},
	// The pods keep answering, and kube-proxy lags throughout. With api-lags, dnsguard misses their
	// return.
	dnsFault("dns-unready", setUnready(replicas), setUnready(0)), // no flow may be deleted
	dnsFault("dns-unready-one", setUnready(1), setUnready(0), check.Unready),
	{name: "dns-flap", target: dnsPods, usualLength: usual, sustain: flap},
	// Only CoreDNS loses the API server. With api-down, dnsguard does too.
	unsyncedFault("dns-unsynced", replicas, check.Outage, check.Unsynced),
	unsyncedFault("dns-unsynced-one", 1, check.Lossy, check.PartlyUnsynced),

	resolverFault("resolver-dead", testbed.Faults{Unresponsive: true}, check.ResolverDown, check.NoResolver),
	resolverFault("resolver-servfail", testbed.Faults{Rcode: dns.RcodeServerFailure, Delay: check.ResolverLatency},
		check.ResolverDown, check.NoResolver),
	resolverFault("resolver-slow", testbed.Faults{Delay: 900 * time.Millisecond}, check.ResolverSlow),
	resolverFault("resolver-slower", testbed.Faults{Delay: check.SlowestResolver},
		check.ResolverSlow, check.BeyondStaleTimer),

	networkFault("loss-5", "numgen random mod 100 < 5 drop", check.Lossy),
	networkFault("loss-50", "numgen random mod 100 < 50 drop", check.Lossy),
	networkFault("loss-90", "numgen random mod 100 < 90 drop", check.Lossy),
	networkFault("partition", "drop", check.Outage),
	networkFault("node-cut-off", "meta mark 1 drop", check.CutOff),
	networkFault("node-cut-off-new-flows", "tcp flags & syn == 0 accept; meta mark 1 drop", check.CutOff),
	// The node reaches one of four CoreDNS pods, in effect. dnsguard may take 10 s to notice that.
	networkFault("node-partly-cut-off", "meta mark 1 jhash th sport mod 4 != 0 drop", check.PartlyCutOff).
		lasting(usual + roundTime),
	networkFault("tcp-blocked", "meta l4proto tcp drop", check.TCPBlocked),

	tableFault("firewall", states{check.Firewalled}, `chain input {
		type filter hook input priority 0; policy drop
		ct state established,related accept; iif lo accept; meta l4proto { icmp, icmpv6 } accept
	}`),
	// Rules imitate a full table, because the real limit is shared by all network namespaces.
	// A new socket gets through if its port still has an entry, which is a matter of chance.
	tableFault("conntrack-full", states{check.ConntrackFull, check.Lossy}, `
		chain prerouting { type filter hook prerouting priority -199; ct state new ct status ! confirmed drop; }
		chain output { type filter hook output priority -199; ct state new ct status ! confirmed drop; }`),
	{
		// Conntrack does not pick up a connection whose handshake it has not seen.
		name:        "conntrack-strict",
		target:      netfilter,
		usualLength: usual,
		start:       sysctl("net.netfilter.nf_conntrack_tcp_loose", "0"),
		end:         sysctl("net.netfilter.nf_conntrack_tcp_loose", "1"),
	},
	{name: "flush-ruleset", target: netfilter, states: states{check.RulesFlushed}, start: (*node).flushRuleset},
	{name: "flush-conntrack", target: netfilter, start: command("conntrack -F")},

	{
		name:        "api-down",
		target:      apiServer,
		usualLength: usual,
		states:      states{check.WatchFailed},
		start:       disconnectAPI,
		end:         serveAPI,
	},
	lagFault("api-lags", testbed.DaemonUser, check.WatchStalled),
	lagFault("dns-lags", testbed.CoreDNSUser, check.CoreDNSLags),
	{name: "records-change", target: services, start: changeRecords},
	{name: "ports-change", target: services, start: update(func(o *objects) { o.port++ })},

	floodFault("flood-dead-name", floodDeadName),
	floodFault("flood-expand", floodExpand),
	floodFault("flood-unread", floodUnread),
	floodFault("flood-compressed", floodCompressed),
}

func daemonFault(name string, length time.Duration, start, end func(*daemon) error, s ...check.State) *fault {
	return &fault{
		name:        name,
		target:      process,
		usualLength: length,
		states:      s,
		start:       onDaemon(start),
		end:         onDaemon(end),
	}
}

func dnsFault(name string, start, end action, s ...check.State) *fault {
	return &fault{name: name, target: dnsPods, usualLength: usual, states: s, start: start, end: end}
}

// unsyncedFault restarts CoreDNS pods without the API server. It ends with another restart, because
// each process would otherwise sync after its own random backoff. The state restarting holds during
// both restarts, of which the first takes 5 s and does not count towards the fault's length.
func unsyncedFault(name string, count int, restarting, unsynced check.State) *fault {
	with := func(restart func(*testbed.CoreDNS, context.Context) error) action {
		return func(n *node) error {
			defer n.open(restarting, "")()
			var restarts errgroup.Group
			for _, d := range n.dns[:count] {
				restarts.Go(func() error { return restart(d.CoreDNS, n.t.Context()) })
			}
			return restarts.Wait()
		}
	}
	return dnsFault(name, with((*testbed.CoreDNS).RestartUnsynced), with((*testbed.CoreDNS).RestartSynced), unsynced)
}

var healthyResolver = testbed.Faults{Delay: check.ResolverLatency}

func resolverFault(name string, f testbed.Faults, s ...check.State) *fault {
	set := func(f testbed.Faults) action { return func(n *node) error { return n.setServerFaults(f) } }
	return &fault{name: name, target: upstream, usualLength: usual, states: s, start: set(f), end: set(healthyResolver)}
}

// networkFault filters queries on their way from the node to CoreDNS. Those from the
// node's own addresses have mark 1.
func networkFault(name, rules string, s ...check.State) *fault {
	return &fault{
		name:        name,
		target:      network,
		usualLength: usual,
		states:      s,
		start: func(n *node) error {
			var exempt string
			for _, addr := range append(n.nameservers(), n.stub.addr) {
				exempt += fmt.Sprintf("; %s daddr %v accept", map[bool]string{true: "ip", false: "ip6"}[addr.Is4()], addr)
			}
			return n.nftIn(n.Gateway, fmt.Sprintf(`table inet fault { chain forward {
				type filter hook forward priority 0
				ip saddr %v meta mark set 1; ip6 saddr %v meta mark set 1%s
				meta l4proto { tcp, udp } th dport 53 jump { %s; }
			}; }`, n.Node.IP4, n.Node.IP6, exempt, rules))
		},
		end: endNetworkFault,
	}
}

func endNetworkFault(n *node) error { return n.nftIn(n.Gateway, "delete table inet fault") }

// tableFault adds chains to the node's rules.
func tableFault(name string, s states, chains string) *fault {
	return &fault{
		name:        name,
		target:      netfilter,
		usualLength: usual,
		states:      s,
		start:       func(n *node) error { return n.nft("table inet fault {\n" + chains + "\n}") },
		end:         command("nft delete table inet fault"),
	}
}

func lagFault(name string, user testbed.APIUser, s check.State) *fault {
	return &fault{
		name:        name,
		target:      apiServer,
		usualLength: usual,
		states:      states{s},
		start: func(n *node) error {
			n.API.Hold(user)
			return nil
		},
		end: func(n *node) error {
			n.API.Release(user)
			return nil
		},
	}
}

func policyFault(name string, length time.Duration, pods ...string) *fault {
	set := func(denied bool) action {
		return func(n *node) (err error) {
			for _, pod := range pods {
				err = errors.Join(err, n.setDenied(pod, denied))
			}
			return err
		}
	}
	return &fault{name: name, target: policies, usualLength: length, denies: pods, start: set(true), end: set(false)}
}

// onDaemon returns an action that leaves the control alone.
func onDaemon(f func(*daemon) error) action {
	return func(n *node) error {
		if n.daemon == nil {
			return nil
		}
		return f(n.daemon)
	}
}

func signal(s syscall.Signal) func(*daemon) error {
	return func(d *daemon) error { return d.Signal(s) }
}

// throttle leaves the daemon enough CPU for its heartbeat, but not for its clients.
func throttle(d *daemon) error { return d.cpu.Throttle(time.Millisecond, 200*time.Millisecond) }

// breakCorefile mounts the Corefile without its last brace.
func breakCorefile(d *daemon) error {
	return d.MountCorefile(strings.TrimSuffix(d.node.corefile(), "}\n"))
}

// mountCorefile mounts CoreDNS's current Corefile.
func mountCorefile(d *daemon) error {
	d.mounting.Lock()
	defer d.mounting.Unlock()
	select {
	case <-d.Done():
		return nil // the next process starts with it
	default:
		return d.MountCorefile(d.node.corefile())
	}
}

// deleteDevice returns when the daemon has restored the device's routes, because the fault ends
// only then. A daemon that takes longer than a second gets no further allowance.
func deleteDevice(d *daemon) error {
	n := d.node
	if err := command("ip link delete dnsguard0")(n); err != nil {
		if n.holds(check.Down, check.Hung, check.Starved, check.SwitchedOff) {
			return nil // the device need not exist
		}
		return err
	}
	for start := time.Now(); time.Since(start) < time.Second; time.Sleep(10 * time.Millisecond) {
		routes, _ := n.Node.Run(n.t.Context(), "", "ip", "route", "show", "table", "local")
		if strings.Contains(routes, "dnsguard0") {
			break
		}
	}
	return nil
}

func onReplicas(count int, f func(*testbed.DNSPod) error) action {
	return func(n *node) (err error) {
		for _, d := range n.dns[:count] {
			err = errors.Join(err, f(d))
		}
		return err
	}
}

// resume ends the hang of the first CoreDNS pods, and waits until they have read the queries that
// arrived meanwhile. Until then their receive buffers may be full, so that chance decides which
// query is dropped.
func resume(count int) action {
	return sequence(onReplicas(count, (*testbed.DNSPod).Resume), onReplicas(count, awaitResponse))
}

func awaitResponse(d *testbed.DNSPod) error {
	ctx, cancel := context.WithTimeout(context.Background(), readyTimeout)
	defer cancel()
	return d.CoreDNS.Await(ctx, func() error {
		ctx, cancel := context.WithTimeout(ctx, check.Precision/2)
		defer cancel()
		_, err := testbed.Query(ctx, d.Namespace, "udp", d.Endpoints()[0], "cluster.local.", dns.TypeSOA)
		return err
	})
}

// replace starts new CoreDNS pods in place of the first ones.
func replace(count int) action {
	return func(n *node) error {
		n.dns = n.dns[count:]
		return n.scaleUp()
	}
}

func scaleToZero(n *node) error {
	return errors.Join(n.setEndpoints(), onReplicas(replicas, (*testbed.DNSPod).Crash)(n))
}

// setUnready makes the first CoreDNS pods unready and the others ready, but only in the
// EndpointSlices.
func setUnready(count int) action {
	return func(n *node) error {
		return n.update(func(o *objects) { o.unready = testbed.Endpoints(n.dns[:count]...) })
	}
}

// flap toggles the readiness of a CoreDNS pod that keeps answering. kube-proxy is behind dnsguard
// when the pod leaves, and ahead of it when the pod returns.
func flap(ctx context.Context, n *node) (err error) {
	const pause = 1200 * time.Millisecond // longer than the guard's grace period
	for ctx.Err() == nil && err == nil {
		returned := n.open(check.Unready, "")
		err = setUnready(1)(n)
		sleep(ctx, pause)
		err = errors.Join(err, n.setEndpoints(n.dns[1:]...))
		sleep(ctx, pause/2)
		err = errors.Join(err, n.setEndpoints(n.dns...))
		sleep(ctx, pause)
		err = errors.Join(err, setUnready(0)(n))
		returned()
		sleep(ctx, pause/2)
	}
	return err
}

// rollOut replaces the CoreDNS pods gracefully. The old ones serve for their lameduck period.
func rollOut(n *node) error {
	old := n.dns
	err := replace(replicas)(n)
	exited := n.open(check.Lameduck, "")
	for _, d := range old {
		err = errors.Join(err, d.CoreDNS.Signal(syscall.SIGTERM))
	}
	for _, d := range old {
		<-d.CoreDNS.Done()
	}
	exited()
	for _, d := range old {
		err = errors.Join(err, d.Unplug())
	}
	return err
}

func changeRecords(n *node) error {
	defer n.open(check.CoreDNSLags, "")() // until the change is published
	version := n.objects.version + 1
	n.declare(func() { n.version = version })
	return errors.Join(n.update(func(o *objects) { o.version = version }), n.setZones(version))
}

func disconnectAPI(n *node) error {
	n.API.Disconnect(n.Node.Namespace)
	return nil
}

func serveAPI(n *node) error {
	_, err := n.API.Listen(n.Node.Namespace)
	return err
}

func update(change func(*objects)) action {
	return func(n *node) error { return n.update(change) }
}

func sequence(first, second action) action {
	return func(n *node) error { return errors.Join(first(n), second(n)) }
}

func sysctl(key, value string) action {
	return func(n *node) error { return n.Node.Sysctl(key, value) }
}

// command runs a program on the node.
func command(line string) action {
	words := strings.Fields(line)
	return func(n *node) error {
		_, err := n.Node.Run(n.t.Context(), "", words[0], words[1:]...)
		return err
	}
}

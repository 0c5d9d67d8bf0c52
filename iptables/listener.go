//go:build linux

package iptables

import (
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

const listenerTableName = "dnsguard"

// Sets that act as flags with a timeout: each holds port 53 or is empty. See [Heartbeat].
const (
	aliveSet  = "alive"  // the daemon is responsive
	pausedSet = "paused" // the daemon takes no new queries or connections
	busySet   = "busy"   // the listener has no capacity for new TCP connections
)

// connectionTimeout is how long an idle TCP connection stays redirected. It exceeds
// the time after which the listener closes one.
const connectionTimeout = time.Minute

// listenerTable builds the table that lives as long as the process. "dnsguard rules" prints it. A
// host client's UDP query to the ClusterIP 10.96.0.10 passes these chains:
//
//	output               port 53: jump to host
//	host                 not a heartbeat, and for this server: jump to service_ip_host
//	service_ip_host      host clients are served, and it is not dnsguard's own: jump to service_ip_admit
//	service_ip_admit     not excluded or paused, and the daemon is alive: jump to service_ip_redirect
//	service_ip_redirect  untracked, so kube-proxy's DNAT ignores it; new destination 169.254.20.53:9553
//	rerouted, undo       the new route leads to lo, so there is nothing to undo
//	prerouting           arrives on lo: accept, and deliver to the listener
//
// The reply passes "replies", which leaves it untracked and restores the source 10.96.0.10:53. If a
// condition fails, the chains return and the query continues unchanged to kube-proxy's rules.
//
// A query to the link-local address is redirected to 169.254.20.53:53, and "deliver" sets the
// listener's address and port. Pods' queries, if the rules serve them, enter through "prerouting" and
// "pods", and "restore_address" restores their destination before network policies run.
//
// Most base chains keep their rules in a second chain; see [table.addPrefiltered].
func (c Config) listenerTable(n node) table {
	l := c.Listener
	t := table{name: listenerTableName, owned: !n.noOwner, sets: []set{portSet(aliveSet), portSet(pausedSet), portSet(busySet)}}
	var (
		host        = chain{name: "host"}
		pods        = chain{name: "pods"}
		prerouting  = chain{"prerouting", "filter", unix.NF_INET_PRE_ROUTING, afterRaw, nil}
		output      = chain{"output", "route", unix.NF_INET_LOCAL_OUT, afterRaw, onQueries(host.name)}
		replies     = chain{"replies", "filter", unix.NF_INET_LOCAL_OUT, afterRaw, nil}
		restoreAddr = chain{"restore_address", "filter", unix.NF_INET_LOCAL_IN, afterRaw, nil}
		deliver     = chain{"deliver", "filter", unix.NF_INET_LOCAL_IN, afterSourceNAT, nil}
	)
	host.add(socketPriority(priorityBusy), portSet(busySet).update(l.HeartbeatTimeout), drop())
	host.add(socketPriority(priorityAlive), portSet(pausedSet).remove())
	host.add(socketPriority(priorityAlive), portSet(aliveSet).update(l.HeartbeatTimeout), drop())
	host.add(socketPriority(priorityPaused), portSet(pausedSet).update(l.HeartbeatTimeout))
	host.add(socketPriority(priorityPaused), portSet(aliveSet).update(l.HeartbeatTimeout), drop())
	host.add(socketPriority(prioritySuspended), portSet(pausedSet).update(l.HeartbeatTimeout), drop())
	host.add(socketPriority(priorityLocal), accept())
	for a, match := range c.fromOtherHosts(n) {
		if !n.yields(a) {
			pods.add(match, drop())
		}
	}
	prerouting.add(iifname.is("lo"), accept())
	prerouting.add(iifname.is(Interface), notrack(), accept())
	replies.add(oifname.is(Interface), notrack(), accept())
	private4 := ListenerAddr(netip.IPv4Unspecified())
	private6 := ListenerAddr(netip.IPv6Unspecified())
	for _, private := range []netip.Addr{private4, private6} {
		prerouting.add(daddr.is(private), drop())
		// A tenant can make the address an endpoint of a Service. NAT translates before both
		// input chains, IPVS between them.
		restoreAddr.add(dnatTo(private), drop())
		deliver.add(dnatTo(private), drop())
	}
	deliver.add(socketPriority(priorityLocal), accept())

	for _, server := range l.Servers {
		private, socket := ListenerAddr(server), c.Socket(server).Addr()
		// Without an owner, a crash would cost host clients a full heartbeat timeout.
		forHost := slices.Contains(l.Host, server) && !n.yields(server) && t.owned
		forPods := slices.Contains(l.Pods, server) && !n.yields(server)
		fromHost, fromPods := c.addRedirect(&t, n, server, forHost, forPods)
		host.add(daddr.is(server), jump(fromHost))
		if socket == private {
			for _, p := range []protocol{udp, tcp} {
				replies.add(saddr.is(socket), sport.is(p, l.Port), notrack(), saddr.set(server), sport.set(p, dnsPort))
			}
			continue
		}
		pods.add(daddr.is(server), jump(fromPods))
		for _, p := range []protocol{udp, tcp} {
			replies.add(saddr.is(socket), sport.is(p, l.Port), notrack(), sport.set(p, dnsPort))
			prerouting.add(daddr.is(socket), dport.is(p, l.Port), drop())
			deliver.add(daddr.is(private), dport.is(p, dnsPort), daddr.set(socket), dport.set(p, l.Port))
			if !n.yields(server) {
				deliver.add(daddr.is(server), dport.is(p, dnsPort), portSet(aliveSet).contains(), dport.set(p, l.Port))
			}
		}
		// Network policies run between restoreAddr and deliver. They must see the
		// address and port that the pod queried.
		restoreAddr.add(daddr.is(private), dport.is(anyProtocol, dnsPort), iifname.isNot("lo"), daddr.set(server))
	}

	// The fail-open table yields to NodeLocal DNSCache as soon as its interface exists,
	// which is before it listens. While the daemon runs, it yields after a probe instead.
	for _, server := range c.failOpenServers() {
		if _, held := n.holder(server); !held {
			match, action := c.toKubeDNS(server)
			host.add(match, portSet(aliveSet).contains(), action)
			pods.add(match, portSet(aliveSet).contains(), action)
		}
	}
	prerouting.rules = append(prerouting.rules, onQueries(pods.name)...)
	// The datapath delivers what leaves through Interface to pods, as replies from kube-dns.
	// Dropping the listener's source address in prerouting would save this chain, but IPVS and NAT
	// can set that address later.
	forward := chain{"forward", "filter", unix.NF_INET_FORWARD, afterRaw, []rule{join(oifname.is(Interface), drop())}}
	t.chains = append(t.chains, host, pods, forward)

	toDNS := dport.is(anyProtocol, dnsPort)
	toPrivate4 := daddr.mayBe(private4)
	toPrivate6 := daddr.mayBe(private6)
	// Interface needs no prefilter here: what the datapath sends through it is for a private address.
	t.addPrefiltered(prerouting, toPrivate4, toPrivate6, toDNS, dport.is(anyProtocol, l.Port))
	t.addPrefiltered(output, toDNS)
	t.addPrefiltered(replies, oifname.is(Interface), sport.is(anyProtocol, l.Port))
	t.addPrefiltered(restoreAddr, toPrivate4, toPrivate6)
	t.addPrefiltered(deliver, toPrivate4, toPrivate6, toDNS)
	c.addUndo(&t)
	return t
}

// addUndo adds the chains that return a redirected packet to the kube-proxy path if it was not
// routed to the listener. That happens to sockets that are bound to an interface
// (SO_BINDTODEVICE), which no rule can recognize beforehand.
func (c Config) addUndo(t *table) {
	undo := chain{name: "undo"}
	undo.add(socketPriority(priorityCheck), ret()) // kube-dns must not answer a check
	for _, server := range c.Listener.Servers {
		ip, ok := inFamily(c.ClusterIPs, server)
		if !ok {
			continue
		}
		port, zone := uint16(dnsPort), c.Zone
		if server == ip {
			port, zone = c.Listener.Port, c.Zone+1
		}
		for _, p := range []protocol{udp, tcp} {
			undo.add(routedAway(ListenerAddr(server)), dport.is(p, port), setZone(zone), daddr.set(ip), dport.set(p, dnsPort))
		}
	}
	rerouted := chain{"rerouted", "route", unix.NF_INET_LOCAL_OUT, afterRedirect, []rule{join(untracked(), jump(undo.name))}}
	t.chains = append(t.chains, undo, rerouted)
}

// addRedirect adds the chains that choose the path of a packet to server, and returns
// the names of their entry points. They return to the caller for the kube-proxy path.
// A ClusterIP has no entry point for pods.
func (c Config) addRedirect(t *table, n node, server netip.Addr, forHost, forPods bool) (fromHost, fromPods string) {
	isService := slices.Contains(c.ClusterIPs, server)
	prefix, port := "link_local_", uint16(dnsPort)
	if isService {
		prefix, port = "service_", c.Listener.Port
	}
	prefix += familyOf(server).name
	connections := connectionSet(prefix+"_connections", server)
	t.sets = append(t.sets, connections)

	// If the set is full, the update fails and the SYN is not redirected.
	redirect := chain{name: prefix + "_redirect"}
	redirect.add(daddr.is(server), dport.is(udp, dnsPort), notrack(), daddr.set(ListenerAddr(server)), dport.set(udp, port), accept())
	redirect.add(connections.update(connectionTimeout), notrack(), daddr.set(ListenerAddr(server)), dport.set(tcp, port), accept())

	admit := chain{name: prefix + "_admit"}
	for _, p := range c.Listener.Exclude {
		if p.Addr().Is4() == server.Is4() {
			admit.add(saddr.in(p), ret())
		}
	}
	admit.add(portSet(pausedSet).contains(), ret())
	admit.add(protocolIs(tcp), portSet(busySet).contains(), ret())
	admit.add(portSet(aliveSet).contains(), jump(redirect.name))

	// Only UDP queries and SYNs get past these rules. A SYN ends the record of an
	// earlier connection from the same port. Without a heartbeat, connections are reset:
	// the kernel would acknowledge queries that the daemon never reads.
	established := []rule{
		join(notSYN(), connections.contains(), portSet(aliveSet).contains(), jump(redirect.name)),
		join(notSYN(), connections.contains(), reset()),
		join(notSYN(), ret()),
		connections.remove(),
	}
	host := chain{name: prefix + "_host"}
	host.add(socketPriority(priorityCheck), jump(redirect.name))
	host.rules = append(host.rules, established...)
	host.add(socketPriority(priorityExempt), ret())
	if forHost {
		host.add(jump(admit.name))
	}
	t.chains = append(t.chains, redirect, admit, host)
	if isService {
		return host.name, ""
	}

	pods := chain{name: prefix + "_pods", rules: established}
	if forPods {
		for _, u := range n.uplinks {
			pods.add(iifname.is(u.name), ret())
		}
		pods.add(iifkind.is("veth"), jump(admit.name))
		pods.add(iifkind.is("bridge"), jump(admit.name))
	}
	t.chains = append(t.chains, pods)
	return host.name, pods.name
}

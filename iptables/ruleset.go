package iptables

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// defaultZone is the conntrack zone of Config.Zone where none is given.
const defaultZone = 5353

// Config says which addresses the table serves.
type Config struct {
	// Addresses are link-local addresses that pods have as nameserver, at most
	// one of each family.
	Addresses []netip.Addr
	// ClusterIPs are those of the DNS Service, at most one of each family.
	ClusterIPs []netip.Addr
	// Provisional: there may be more ClusterIPs. A table that is there already,
	// and may know them, stays as it is.
	Provisional bool
	// Priority, if not 0, is given to the UDP queries of clients on this node, so
	// that the tap knows them when kube-proxy has translated them. Queries that
	// have a priority keep it.
	Priority uint32
	// Zone is the conntrack zone of queries to Addresses. The next one is for
	// queries to ClusterIPs that somebody else's rules exempt from tracking.
	Zone uint16
}

// Validate names the setting that is wrong.
func (c Config) Validate() error {
	for _, a := range c.Addresses {
		// fe80::/10 means something only with a zone, RFC 4007 section 6, and a
		// pod's nameserver has none.
		if !a.IsGlobalUnicast() && !(a.Is4() && a.IsLinkLocalUnicast()) || a.Zone() != "" || a.Is4In6() {
			return fmt.Errorf("listen: %v cannot be a pod's nameserver: give a unicast address, for example 169.254.20.10 or fd53:dd:20::10", a)
		}
	}
	// An answer tells only the ClusterIP that it comes from: which of two
	// link-local addresses was asked could not be known.
	if a, b, twice := oneFamily(c.Addresses); twice {
		return fmt.Errorf("listen: %v and %v are of one family: keep one", a, b)
	}
	if a, b, twice := oneFamily(c.ClusterIPs); twice {
		return fmt.Errorf("kubernetes.dnsService: two ClusterIPs of one family, %v and %v: name one Service", a, b)
	}
	if c.Zone == ^uint16(0) {
		return errors.New("intercept.zone: 65535 has no successor, which is needed too: give a smaller number")
	}
	return nil
}

// oneFamily returns two addresses of the same family, if there are.
func oneFamily(addrs []netip.Addr) (a, b netip.Addr, found bool) {
	for i, a := range addrs {
		for _, b := range addrs[:i] {
			if a.Is4() == b.Is4() {
				return b, a, true
			}
		}
	}
	return a, b, false
}

// clusterIP returns the ClusterIP of a's family.
func (c Config) clusterIP(a netip.Addr) (netip.Addr, bool) {
	for _, ip := range c.ClusterIPs {
		if ip.Is4() == a.Is4() {
			return ip, true
		}
	}
	return netip.Addr{}, false
}

// Rules returns the table as nft reads it.
func (c Config) Rules() string { return c.table(nil, true, false).String() }

// Names in the kernel.
const (
	tableName = "dnsguard-fallback"
	toService = "query"  // chain that sends queries on to the ClusterIP
	toClient  = "answer" // chain that gives answers their source back
)

// Priorities, include/uapi/linux/netfilter_ipv4.h.
const (
	// Behind rules that exempt from tracking (-300), before tracking (-200).
	afterRaw = -300 + 1
	// Before kube-proxy's masquerading (100).
	beforeSourceNAT = 100 - 1
	// When an answer has the ClusterIP as its source again (100).
	afterSourceNAT = 100 + 10
)

// table builds the rules for what this machine has of the addresses. fib: the kernel has that expression.
// alone: no process will look after the table any more.
func (c Config) table(held []Holder, fib, alone bool) table {
	if c.Zone == 0 {
		c.Zone = defaultZone
	}
	query, answer := chain{name: toService}, chain{name: toClient}
	source := chain{name: "source", kind: "nat", hook: unix.NF_INET_POST_ROUTING, priority: beforeSourceNAT}
	has := func(a netip.Addr, served bool) bool {
		return slices.ContainsFunc(held, func(h Holder) bool { return h.Addr == a && h.Served == served })
	}
	// unserved adds a rule for what is sent to an address that nobody serves. Where a NodeLocal DNSCache does
	// or may come unseen, it is for what no interface has: so one that leaves, or comes later, need not be
	// noticed. One that we see come gets queries when it listens, not when its interface is there.
	unserved := func(a netip.Addr, to, do rule) {
		switch served := has(a, true); {
		case has(a, false), !served && !alone:
		case fib:
			to = to.elsewhere()
		case served:
			return
		}
		query.add(to.and(do))
	}
	for _, a := range c.Addresses {
		ip, ok := c.clusterIP(a)
		if !ok || a == ip {
			continue
		}
		unserved(a, match(daddr, a), rule{}.setZone(c.Zone).set(daddr, ip))
		answer.add(match(saddr, ip).set(saddr, a))
	}
	for _, ip := range c.ClusterIPs {
		unserved(ip, match(daddr, ip).untracked(), rule{}.setZone(c.Zone+1))
	}
	for _, h := range held {
		if !h.Served {
			source.add(match(saddr, h.Addr).leaves().masquerade())
		}
	}
	var marks []rule
	for _, ip := range c.ClusterIPs {
		if c.Priority != 0 && !has(ip, true) {
			marks = append(marks, port(unix.IPPROTO_UDP, 53).and(match(daddr, ip)).setPriority(c.Priority))
		}
	}
	queries := []rule{port(unix.IPPROTO_UDP, 53).jump(toService), port(unix.IPPROTO_TCP, 53).jump(toService)}
	answers := []rule{answerFrom(53).inZone(c.Zone).jump(toClient)}
	t := table{
		query, answer,
		{"prerouting", "filter", unix.NF_INET_PRE_ROUTING, afterRaw, queries},
		{"output", "route", unix.NF_INET_LOCAL_OUT, afterRaw, append(queries, marks...)},
		{"input", "filter", unix.NF_INET_LOCAL_IN, afterSourceNAT, answers},
		{"postrouting", "filter", unix.NF_INET_POST_ROUTING, afterSourceNAT, answers},
	}
	if len(source.rules) > 0 {
		t = append(t, source)
	}
	return t
}

// table is a table of family inet.
type table []chain

// chain is called by the kernel's hook, or by another chain if it has no kind.
type chain struct {
	name, kind string
	hook       uint32
	priority   int32
	rules      []rule
}

func (c *chain) add(r rule) { c.rules = append(c.rules, r) }

// size is the number of rules.
func (t table) size() (n int) {
	for _, c := range t {
		n += len(c.rules)
	}
	return n
}

func (t table) String() string {
	hooks := [...]string{"prerouting", "input", "forward", "output", "postrouting"} // by NF_INET_*
	var b strings.Builder
	fmt.Fprintf(&b, "table inet %s {\n", tableName)
	for _, c := range t {
		fmt.Fprintf(&b, "\tchain %s {\n", c.name)
		if c.kind != "" {
			fmt.Fprintf(&b, "\t\ttype %s hook %s priority %d; policy accept;\n", c.kind, hooks[c.hook], c.priority)
		}
		for _, r := range c.rules {
			fmt.Fprintf(&b, "\t\t%s\n", strings.Join(r.text, " "))
		}
		b.WriteString("\t}\n")
	}
	b.WriteString("}\n")
	return b.String()
}

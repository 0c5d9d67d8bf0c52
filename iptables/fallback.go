package iptables

import (
	"net/netip"

	"golang.org/x/sys/unix"
)

const fallbackTableName = "dnsguard-fallback"

// fallbackTable builds the persistent table. It must stay correct without a daemon,
// since the process can be killed at any time.
func (c Config) fallbackTable(n node) table {
	query := chain{name: "query", rules: c.dropExternal(n)}
	for _, server := range c.servers() {
		match, action := c.toKubeDNS(server)
		switch h, held := n.holder(server); {
		case held && !h.Listening: // NodeLocal DNSCache was killed
			query.add(match, action)
		case !n.noFib: // follows its interface as it comes and goes
			query.add(match, notLocal(), action)
		case !held:
			query.add(match, action)
		}
	}
	reply := chain{name: "reply"}
	for _, a := range c.Addresses {
		if ip, ok := inFamily(c.ClusterIPs, a); ok && ip != a {
			reply.add(saddr.is(ip), saddr.set(a))
		}
	}
	queries := onQueries(query.name)
	// Matching the port first spares most packets the conntrack comparison.
	replies := []rule{join(sport.is(anyProtocol, dnsPort), replyInZone(c.Zone), jump(reply.name))}
	t := table{name: fallbackTableName, chains: []chain{
		query, reply,
		{"prerouting", "filter", unix.NF_INET_PRE_ROUTING, afterRedirect, queries},
		{"output", "route", unix.NF_INET_LOCAL_OUT, afterRedirect, queries},
		{"input", "filter", unix.NF_INET_LOCAL_IN, afterSourceNAT, replies},
		{"postrouting", "filter", unix.NF_INET_POST_ROUTING, afterSourceNAT, replies},
	}}

	source := chain{"source", "nat", unix.NF_INET_POST_ROUTING, beforeSourceNAT, nil}
	for _, h := range n.holders {
		if !h.Listening {
			source.add(saddr.is(h.Addr), oifname.isNot("lo"), masquerade())
		}
	}
	if len(source.rules) > 0 {
		t.chains = append(t.chains, source)
	}
	return t
}

// servers returns the addresses that can be sent to kube-dns: the link-local
// addresses that have a ClusterIP in their family, then the ClusterIPs.
func (c Config) servers() (servers []netip.Addr) {
	for _, a := range c.Addresses {
		if ip, ok := inFamily(c.ClusterIPs, a); ok && ip != a {
			servers = append(servers, a)
		}
	}
	return append(servers, c.ClusterIPs...)
}

// toKubeDNS returns the halves of the rule that puts queries for server on the
// kube-proxy path.
func (c Config) toKubeDNS(server netip.Addr) (match, action rule) {
	ip, _ := inFamily(c.ClusterIPs, server)
	if server == ip {
		return join(daddr.is(ip), untracked()), setZone(c.Zone + 1)
	}
	return daddr.is(server), join(setZone(c.Zone), daddr.set(ip))
}

// dropExternal keeps other hosts from querying a link-local address through this node.
func (c Config) dropExternal(n node) (rules []rule) {
	for _, u := range n.uplinks {
		for _, a := range c.Addresses {
			if ip, _ := inFamily(c.ClusterIPs, a); ip != a && !u.bridge {
				rules = append(rules, join(iifname.is(u.name), daddr.is(a), drop()))
			}
		}
	}
	return rules
}

// onQueries returns the last rules of a base chain. They jump to a chain for packets to port 53.
func onQueries(target string) []rule {
	return []rule{join(dport.isNot(dnsPort), accept()), join(dport.is(udp, dnsPort), jump(target)), join(dport.is(tcp, dnsPort), jump(target))}
}

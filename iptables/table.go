//go:build linux

package iptables

import (
	"fmt"
	"net/netip"
	"strings"
	"time"

	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// Hook priorities, relative to those in include/uapi/linux/netfilter_ipv4.h.
const (
	afterRaw        = -300 + 1     // after NOTRACK rules, before conntrack (-200)
	afterRedirect   = afterRaw + 1 // the fail-open table sees what was not redirected
	beforeSourceNAT = 100 - 1      // before kube-proxy masquerades
	afterSourceNAT  = 100 + 10     // after filtering, and after DNAT was reversed in replies
)

// table is an nftables table of family inet.
type table struct {
	name   string
	owned  bool // deleted when the netlink socket that created it closes
	sets   []set
	chains []chain // jump targets first
}

// chain is a base chain, or a regular chain if kind is empty.
type chain struct {
	name, kind string
	hook       uint32
	priority   int32
	rules      []rule
}

// baseChain returns a chain that is attached to a netfilter hook. Its kind is "filter", "nat", or
// "route", which repeats the route lookup if a rule changes an address.
func baseChain(name, kind string, hook uint32, priority int32, rules ...rule) chain {
	return chain{name: name, kind: kind, hook: hook, priority: priority, rules: rules}
}

func (c *chain) add(parts ...rule) { c.rules = append(c.rules, join(parts...)) }

// addPrefiltered adds a base chain, and moves its rules to a chain with the suffix "_dns". Only
// packets that match one of the prefilters get there, so these must cover every packet that a rule
// would change or drop.
//
// All other traffic pays only for the prefilters. The cheapest compare up to four bytes of a
// header, which the kernel does inline (nft_do_chain in net/netfilter/nf_tables_core.c).
func (t *table) addPrefiltered(base chain, prefilters ...rule) {
	body := chain{name: base.name + "_dns", rules: base.rules}
	base.rules = nil
	for _, match := range prefilters {
		base.add(match, goTo(body.name))
	}
	t.chains = append(t.chains, body, base)
}

func (t table) ruleCount() (n int) {
	for _, c := range t.chains {
		n += len(c.rules)
	}
	return n
}

// String returns the table in nft syntax.
func (t table) String() string {
	hooks := [...]string{"prerouting", "input", "forward", "output", "postrouting"} // by NF_INET_*
	var b strings.Builder
	fmt.Fprintf(&b, "table inet %s {\n", t.name)
	if t.owned {
		b.WriteString("\tflags owner\n")
	}
	for _, s := range t.sets {
		fmt.Fprintf(&b, "\tset %s { type %s; size %d; flags dynamic,timeout; }\n", s.name, s.typeName, s.size)
	}
	for _, c := range t.chains {
		fmt.Fprintf(&b, "\tchain %s {\n", c.name)
		if c.kind != "" {
			fmt.Fprintf(&b, "\t\ttype %s hook %s priority %d; policy accept;\n", c.kind, hooks[c.hook], c.priority)
		}
		for _, r := range c.rules {
			fmt.Fprintf(&b, "\t\t%s\n", r.text)
		}
		b.WriteString("\t}\n")
	}
	b.WriteString("}\n")
	return b.String()
}

// set is a dynamic set: rules add its elements, which then expire.
type set struct {
	name     string
	size     uint32 // maximum number of elements
	typeName string
	typeID   uint32
	keyLen   uint32 // bytes
	key      rule   // loads a packet's key into reg
}

// Data type IDs, from nft's include/datatype.h. The kernel only stores them.
const (
	typeIPv4Addr    = 7
	typeIPv6Addr    = 8
	typeInetService = 13
	typeBits        = 6 // per member of a concatenation
)

// portSet is keyed by destination port. It has room for more than one element because
// expired ones count until the kernel collects them.
func portSet(name string) set {
	return set{
		name:     name,
		size:     256,
		typeName: "inet_service",
		typeID:   typeInetService,
		keyLen:   2,
		key:      part("th dport", dport.load(reg)),
	}
}

// connectionSet is keyed by the source address and port of TCP segments in the family
// of a. It has room for Linux's default range of 28,232 ephemeral ports.
func connectionSet(name string, a netip.Addr) set {
	f := familyOf(a)
	key := part(f.name+" saddr . tcp sport", saddr.load(f), sport.load(unix.NFT_REG32_00+f.addrLen/4))
	key.family = f.number
	key.protocol = tcp
	return set{
		name:     name,
		size:     32768,
		typeName: f.typeName + " . inet_service",
		typeID:   f.typeID<<typeBits | typeInetService,
		keyLen:   f.addrLen + 4,
		key:      key,
	}
}

func (s set) contains() rule {
	return s.with(s.key.text+" @"+s.name, &expr.Lookup{SourceRegister: reg, SetName: s.name})
}

// update adds the packet's key or restarts its timeout. The rule ends if the set is full.
func (s set) update(timeout time.Duration) rule {
	return s.with(fmt.Sprintf("update @%s { %s timeout %dms }", s.name, s.key.text, timeout.Milliseconds()),
		&expr.Dynset{SrcRegKey: reg, SetName: s.name, Operation: unix.NFT_DYNSET_OP_UPDATE, Timeout: timeout})
}

func (s set) remove() rule {
	const opDelete = 2 // NFT_DYNSET_OP_DELETE, Linux 5.4 (commit d0a8d877da97)
	return s.with(fmt.Sprintf("delete @%s { %s }", s.name, s.key.text),
		&expr.Dynset{SrcRegKey: reg, SetName: s.name, Operation: opDelete})
}

// with returns a part that applies e to the packet's key.
func (s set) with(text string, e expr.Any) rule {
	r := s.key.then(e)
	r.text = text
	return r
}

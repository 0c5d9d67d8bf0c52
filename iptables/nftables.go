package iptables

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// ErrNotSupported reports a kernel that cannot carry the table.
var ErrNotSupported = errors.New("this kernel lacks nf_tables or a part of it (nft_ct, route chains in family inet: Linux 5.2); " +
	"pods with a link-local nameserver need the ClusterIP as the second")

// ackTimeout bounds the wait for what the kernel has sent already.
const ackTimeout = 5 * time.Second

// batch is an nftables transaction: the kernel applies all of it or nothing,
// and no packet sees half of it.
type batch []netlink.Message

func (b *batch) add(kind uint16, attrs ...netlink.Attribute) {
	*b = append(*b, message(kind, netlink.Acknowledge|netlink.Create|netlink.Append, attrs...))
}

// headerSize is the size of struct nfgenmsg, which begins every message.
const headerSize = 4

func message(kind uint16, flags netlink.HeaderFlags, attrs ...netlink.Attribute) netlink.Message {
	return netlink.Message{
		Header: netlink.Header{Type: netlink.HeaderType(unix.NFNL_SUBSYS_NFTABLES<<8 | kind), Flags: netlink.Request | flags},
		Data:   append([]byte{unix.NFPROTO_INET, unix.NFNETLINK_V0, 0, 0}, attributes(attrs...)...),
	}
}

// remove deletes the table, whether it is there or not.
func (b *batch) remove() {
	name := netlink.Attribute{Type: unix.NFTA_TABLE_NAME, Data: cstring(tableName)}
	b.add(unix.NFT_MSG_NEWTABLE, name)
	b.add(unix.NFT_MSG_DELTABLE, name)
}

// replace puts the table in the place of whatever has its name.
func (b *batch) replace(t table) {
	b.remove()
	b.add(unix.NFT_MSG_NEWTABLE, netlink.Attribute{Type: unix.NFTA_TABLE_NAME, Data: cstring(tableName)})
	for _, c := range t {
		attrs := []netlink.Attribute{
			{Type: unix.NFTA_CHAIN_TABLE, Data: cstring(tableName)},
			{Type: unix.NFTA_CHAIN_NAME, Data: cstring(c.name)},
		}
		if c.kind != "" {
			attrs = append(attrs, netlink.Attribute{Type: unix.NFTA_CHAIN_TYPE, Data: cstring(c.kind)}, nested(unix.NFTA_CHAIN_HOOK,
				netlink.Attribute{Type: unix.NFTA_HOOK_HOOKNUM, Data: be32(c.hook)},
				netlink.Attribute{Type: unix.NFTA_HOOK_PRIORITY, Data: be32(uint32(c.priority))}))
		}
		b.add(unix.NFT_MSG_NEWCHAIN, attrs...)
		for _, r := range c.rules {
			b.add(unix.NFT_MSG_NEWRULE,
				netlink.Attribute{Type: unix.NFTA_RULE_TABLE, Data: cstring(tableName)},
				netlink.Attribute{Type: unix.NFTA_RULE_CHAIN, Data: cstring(c.name)},
				nested(unix.NFTA_RULE_EXPRESSIONS, r.exprs...))
		}
	}
}

func (b batch) commit() error {
	control := func(kind uint16) netlink.Message {
		return netlink.Message{
			Header: netlink.Header{Type: netlink.HeaderType(kind), Flags: netlink.Request},
			Data:   []byte{unix.NFPROTO_UNSPEC, unix.NFNETLINK_V0, 0, unix.NFNL_SUBSYS_NFTABLES},
		}
	}
	messages := append(batch{control(unix.NFNL_MSG_BATCH_BEGIN)}, b...)
	return dial(func(c *netlink.Conn) error {
		if _, err := c.SendMessages(append(messages, control(unix.NFNL_MSG_BATCH_END))); err != nil {
			return err
		}
		for range b { // one acknowledgement each, in order
			if _, err := c.Receive(); err != nil {
				return err
			}
		}
		return nil
	})
}

// dump returns the table's rules as the kernel shows them, none if there is no
// table. Their handles are left out: two processes that want the same, as in an
// upgrade, do not disturb each other.
func dump() (rules []string, err error) {
	var messages []netlink.Message
	err = dial(func(c *netlink.Conn) (err error) {
		messages, err = c.Execute(message(unix.NFT_MSG_GETRULE, netlink.Dump, netlink.Attribute{Type: unix.NFTA_RULE_TABLE, Data: cstring(tableName)}))
		return err
	})
	for _, m := range messages {
		attrs, err := netlink.UnmarshalAttributes(m.Data[headerSize:])
		if err != nil {
			return nil, err
		}
		var text strings.Builder
		for _, a := range attrs {
			if a.Type == unix.NFTA_RULE_CHAIN || a.Type == unix.NFTA_RULE_EXPRESSIONS {
				text.Write(a.Data)
			}
		}
		rules = append(rules, text.String())
	}
	return rules, err
}

// dial talks to nf_tables over a connection of its own, so that nothing that an
// error left unread disturbs the next.
func dial(talk func(*netlink.Conn) error) error {
	c, err := netlink.Dial(unix.NETLINK_NETFILTER, nil)
	if err == nil {
		defer func() { _ = c.Close() }() // all has been acknowledged
		if err = c.SetReadDeadline(time.Now().Add(ackTimeout)); err == nil {
			err = talk(c)
		}
	}
	// No netlink family; no subsystem, for a request and for a batch; no such
	// expression or chain type.
	for _, lack := range []error{unix.EPROTONOSUPPORT, unix.EINVAL, unix.EOPNOTSUPP, unix.ENOENT} {
		if errors.Is(err, lack) {
			return fmt.Errorf("%w: %w", ErrNotSupported, err)
		}
	}
	return err
}

// Remove deletes the table, if it is there.
func Remove() error {
	var b batch
	b.remove()
	if err := b.commit(); err != nil && !errors.Is(err, ErrNotSupported) {
		return fmt.Errorf("remove table %s: %w", tableName, err)
	}
	return nil
}

//go:build linux

package iptables

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// ErrNotSupported means that the kernel lacks nf_tables or an expression that the rules use.
var ErrNotSupported = errors.New("the kernel lacks nf_tables or one of its modules, such as nft_ct or nft_reject_inet")

const (
	// replyTimeout is a safeguard. The kernel replies before sendmsg returns.
	replyTimeout = 5 * time.Second
	// maxBatchSize is the send buffer in bytes. A transaction must fit into it.
	maxBatchSize = 4 << 20
	// headerSize is the size of struct nfgenmsg, which starts every message.
	headerSize = 4
)

// batch is an nftables transaction. The kernel applies it atomically. google/nftables
// (v0.3.0) encodes only the expressions, because it cannot create a table with an owner.
type batch []netlink.Message

func (b *batch) add(kind uint16, attrs ...netlink.Attribute) {
	*b = append(*b, message(kind, netlink.Create|netlink.Append, attrs...))
}

// deleteTable deletes a table if it exists.
func (b *batch) deleteTable(name string) {
	b.add(unix.NFT_MSG_NEWTABLE, text(unix.NFTA_TABLE_NAME, name))
	b.add(unix.NFT_MSG_DELTABLE, text(unix.NFTA_TABLE_NAME, name))
}

// replace replaces the table of the same name, if any.
func (b *batch) replace(t table) {
	const flagOwner = 2 // NFT_TABLE_F_OWNER
	var flags uint32
	if t.owned {
		flags = flagOwner
	}
	b.deleteTable(t.name)
	b.add(unix.NFT_MSG_NEWTABLE, text(unix.NFTA_TABLE_NAME, t.name), number(unix.NFTA_TABLE_FLAGS, flags))
	b.fill(t)
}

// update replaces the rules of an existing table and keeps the elements of its sets.
func (b *batch) update(t table) {
	b.add(unix.NFT_MSG_DELRULE, text(unix.NFTA_RULE_TABLE, t.name))
	b.fill(t)
}

func (b *batch) fill(t table) {
	for id, s := range t.sets {
		b.add(unix.NFT_MSG_NEWSET, text(unix.NFTA_SET_TABLE, t.name), text(unix.NFTA_SET_NAME, s.name),
			number(unix.NFTA_SET_ID, uint32(id+1)), number(unix.NFTA_SET_FLAGS, unix.NFT_SET_TIMEOUT|unix.NFT_SET_EVAL),
			number(unix.NFTA_SET_KEY_TYPE, s.typeID), number(unix.NFTA_SET_KEY_LEN, s.keyLen),
			nested(unix.NFTA_SET_DESC, number(unix.NFTA_SET_DESC_SIZE, s.size)))
	}
	for _, c := range t.chains {
		attrs := []netlink.Attribute{text(unix.NFTA_CHAIN_TABLE, t.name), text(unix.NFTA_CHAIN_NAME, c.name)}
		if c.kind != "" {
			attrs = append(attrs, text(unix.NFTA_CHAIN_TYPE, c.kind),
				nested(unix.NFTA_CHAIN_HOOK,
					number(unix.NFTA_HOOK_HOOKNUM, c.hook),
					number(unix.NFTA_HOOK_PRIORITY, uint32(c.priority))))
		}
		b.add(unix.NFT_MSG_NEWCHAIN, attrs...)
		for _, r := range c.rules {
			b.add(unix.NFT_MSG_NEWRULE, text(unix.NFTA_RULE_TABLE, t.name), text(unix.NFTA_RULE_CHAIN, c.name),
				nested(unix.NFTA_RULE_EXPRESSIONS, r.encode()...))
		}
	}
}

// commit applies the batch. After an error, c may hold unread messages and must be closed.
func (b batch) commit(c *netlink.Conn) error {
	delimiter := func(kind netlink.HeaderType) batch {
		return batch{{
			Header: netlink.Header{Type: kind, Flags: netlink.Request},
			Data:   []byte{unix.NFPROTO_UNSPEC, unix.NFNETLINK_V0, 0, unix.NFNL_SUBSYS_NFTABLES},
		}}
	}
	// Any error arrives before the last message's acknowledgement. Requesting one for
	// every message could overflow the receive buffer.
	b[len(b)-1].Header.Flags |= netlink.Acknowledge
	messages := slices.Concat(delimiter(unix.NFNL_MSG_BATCH_BEGIN), b, delimiter(unix.NFNL_MSG_BATCH_END))
	if _, err := c.SendMessages(messages); err != nil {
		return err
	}
	if err := c.SetReadDeadline(time.Now().Add(replyTimeout)); err != nil {
		return err
	}
	_, err := c.Receive()
	return classify(err)
}

// dump returns the encoded rules of a table, or none if it does not exist. It omits
// their handles, so that equal tables compare equal.
func dump(c *netlink.Conn, name string) (rules []string, err error) {
	if err := c.SetReadDeadline(time.Now().Add(replyTimeout)); err != nil {
		return nil, err
	}
	messages, err := c.Execute(message(unix.NFT_MSG_GETRULE, netlink.Dump, text(unix.NFTA_RULE_TABLE, name)))
	if err != nil {
		return nil, classify(err)
	}
	for _, m := range messages {
		attrs, err := netlink.UnmarshalAttributes(m.Data[headerSize:])
		if err != nil {
			return nil, err
		}
		var encoded strings.Builder
		for _, a := range attrs {
			if a.Type == unix.NFTA_RULE_CHAIN || a.Type == unix.NFTA_RULE_EXPRESSIONS {
				encoded.Write(a.Data)
			}
		}
		rules = append(rules, encoded.String())
	}
	return rules, nil
}

func dial() (*netlink.Conn, error) {
	c, err := netlink.Dial(unix.NETLINK_NETFILTER, nil)
	if err != nil {
		return nil, classify(err)
	}
	_ = c.SetWriteBuffer(maxBatchSize) // the default is enough without a long list of exclusions
	// A rejected feature fails the rest of the batch, and so many errors overflow the
	// receive buffer. ENOBUFS would then hide the first one, which names the cause.
	if err := c.SetOption(netlink.NoENOBUFS, true); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

// classify wraps ErrNotSupported around the errors for a missing netlink family,
// subsystem, flag, expression or chain type.
func classify(err error) error {
	for _, missing := range []error{unix.EPROTONOSUPPORT, unix.EINVAL, unix.EOPNOTSUPP, unix.ENOENT} {
		if errors.Is(err, missing) {
			return fmt.Errorf("%w: %w", ErrNotSupported, err)
		}
	}
	return err
}

func message(kind uint16, flags netlink.HeaderFlags, attrs ...netlink.Attribute) netlink.Message {
	return netlink.Message{
		Header: netlink.Header{
			Type:  netlink.HeaderType(unix.NFNL_SUBSYS_NFTABLES<<8 | kind),
			Flags: netlink.Request | flags,
		},
		Data: append([]byte{unix.NFPROTO_INET, unix.NFNETLINK_V0, 0, 0}, attributes(attrs...)...),
	}
}

func text(kind uint16, s string) netlink.Attribute {
	return netlink.Attribute{Type: kind, Data: append([]byte(s), 0)}
}

func number(kind uint16, v uint32) netlink.Attribute {
	return netlink.Attribute{Type: kind, Data: binary.BigEndian.AppendUint32(nil, v)}
}

func nested(kind uint16, attrs ...netlink.Attribute) netlink.Attribute {
	return netlink.Attribute{Type: unix.NLA_F_NESTED | kind, Data: attributes(attrs...)}
}

func attributes(attrs ...netlink.Attribute) []byte { return must(netlink.MarshalAttributes(attrs)) }

// must unwraps an encoding that can fail only for attributes above 64 KiB. Ours are
// below 1 KiB.
func must(b []byte, err error) []byte {
	if err != nil {
		panic(err)
	}
	return b
}

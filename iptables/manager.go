//go:build linux

package iptables

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/mdlayher/netlink"

	"github.com/dnsguard/dnsguard/internal/util/exitorder"
)

// Status is the result of [Manager.Sync].
type Status struct {
	// Holders are the configured addresses that are assigned to an interface.
	Holders []Holder
	// FailOpen lists the addresses that the fail-open table covers, if it is installed.
	FailOpen []netip.Addr
	// FailOpenErr says why a link-local address may not lead to kube-dns.
	FailOpenErr error
	// ListenerErr says why the listener table is not installed.
	ListenerErr error
	// HostUnsupported means that Listener.Host is ignored, because the kernel cannot
	// tie a table to a process. That needs Linux 5.12, commit 6001a930ce03 ("netfilter:
	// nftables: introduce table ownership").
	HostUnsupported bool
}

// Manager installs and repairs the tables in the network namespace of the calling
// thread. The zero value is ready to use. It is not safe for concurrent use, and a
// node must have only one.
type Manager struct {
	node               node
	failOpen, listener installer
}

// Sync makes the kernel's tables match c and the node's interfaces. It writes only a
// table that differs. Call it after each change to c, and periodically.
func (m *Manager) Sync(c Config) Status {
	if c.empty() {
		return Status{ListenerErr: m.removeListener()}
	}

	failOpen, failOpenErr := m.syncFailOpen(c)
	s := Status{Holders: m.node.holders, FailOpen: failOpen, FailOpenErr: failOpenErr}
	if c.Listener.Port == 0 {
		s.ListenerErr = m.removeListener()
		return s
	}

	install := func() error { return m.listener.install(c.listenerTable(m.node), false) }
	s.ListenerErr = tryWithout(&m.node.noOwner, install)
	s.HostUnsupported = m.node.noOwner
	return s
}

// syncFailOpen installs the fail-open table, and returns [Status.FailOpen] and
// [Status.FailOpenErr].
func (m *Manager) syncFailOpen(c Config) (covered []netip.Addr, err error) {
	err = m.inspect(c)
	if err == nil {
		install := func() error { return m.failOpen.install(c.failOpenTable(m.node), c.Provisional) }
		err = tryWithout(&m.node.noFib, func() error { return tryWithout(&m.node.noSocket, install) })
	}
	if err == nil {
		covered = c.failOpenServers()
	} else {
		err = fmt.Errorf("%w; check that the kernel allows nftables with conntrack zones", err)
	}
	for _, a := range c.Addresses {
		if _, ok := inFamily(c.ClusterIPs, a); !ok && !c.Provisional {
			err = errors.Join(err, fmt.Errorf("%v has no path to kube-dns: "+
				"the DNS Service has no ClusterIP in its IP family; set listen to match the Service", a))
		}
	}
	return covered, err
}

// inspect reads the node's holders and uplinks. After an error the previous ones remain.
func (m *Manager) inspect(c Config) error {
	var holders []Holder
	for _, a := range c.failOpenServers() {
		name, err := LocalInterface(a)
		h := Holder{Addr: a, Interface: name}
		if name == NodeLocalInterface {
			// A process without a listener only observes. It begins no takeover, but it
			// continues an earlier process's, on which pods depend.
			h.Abandoned, err = m.tookOver(a)
			if h.Abandoned || c.Listener.Port != 0 {
				h.Abandoned = refusesQueries(a, h.Abandoned)
			}
			if h.Abandoned {
				err = nil // a refusal is conclusive, even if the table cannot be read
			}
		}
		if err != nil {
			return err
		}
		if name != "" {
			holders = append(holders, h)
		}
	}
	uplinks, err := findUplinks()
	if err == nil {
		m.node.holders = holders
		m.node.uplinks = uplinks
	}
	return err
}

// tookOver reports whether the kernel's fail-open table treats a as abandoned.
func (m *Manager) tookOver(a netip.Addr) (bool, error) {
	rules, err := m.failOpen.read(failOpenTableName)
	return slices.ContainsFunc(rules, func(r string) bool {
		return strings.HasPrefix(r, sourceChain+"\x00") && strings.Contains(r, string(a.AsSlice()))
	}), err
}

// tryWithout calls install and, if the kernel rejects the table, calls it again with
// an optional feature marked as missing. The mark stays only if that helped.
func tryWithout(missing *bool, install func() error) error {
	// An update of a table that another process has just deleted fails like a missing
	// feature. The second attempt replaces the table, so only its failure is evidence.
	for range 2 {
		if err := install(); !errors.Is(err, ErrNotSupported) || *missing {
			return err
		}
	}
	*missing = true
	err := install()
	*missing = err == nil
	return err
}

// Close deletes the listener table. The fail-open table stays; see [Remove].
func (m *Manager) Close() error {
	m.failOpen.close()
	return m.removeListener()
}

func (m *Manager) removeListener() error {
	installed := m.listener.conn != nil
	m.listener.close()
	if installed && m.node.noOwner {
		return deleteTables(listenerTableName)
	}
	return nil
}

// Remove deletes both tables if they exist. It fails while a Manager owns the listener table.
//
// It keeps the fail-open table, and returns true, if that has taken over an address which NodeLocal
// DNSCache has left behind. NodeLocal's interface and NOTRACK rules would otherwise swallow the
// queries to it.
func Remove() (keptFailOpen bool, err error) {
	addrs, err := InterfaceAddrs(NodeLocalInterface)
	if err != nil {
		return false, err
	}
	var m Manager
	defer m.failOpen.close()
	for _, a := range addrs {
		tookOver, err := m.tookOver(a)
		if err != nil && !errors.Is(err, ErrNotSupported) {
			return false, err
		}
		if tookOver && refusesQueries(a, true) {
			return true, deleteTables(listenerTableName)
		}
	}
	return false, deleteTables(listenerTableName, failOpenTableName)
}

func deleteTables(names ...string) error {
	var b batch
	for _, name := range names {
		b.deleteTable(name)
	}
	c, err := dial()
	if err == nil {
		err = errors.Join(b.commit(c), c.Close())
	}
	if err != nil && !errors.Is(err, ErrNotSupported) {
		return fmt.Errorf("delete nftables tables %v: %w", names, err)
	}
	return nil
}

// installer keeps one table in the kernel.
type installer struct {
	conn    *netlink.Conn // the table's owner, if it has one
	release func()        // closes a duplicate of the owner
	text    string        // the table last written; "" if the kernel's is not known to be ours
	rules   []string      // its dump at that time
}

// read returns the [dump] of a table that has no owner.
func (i *installer) read(name string) (rules []string, err error) {
	if i.conn == nil {
		i.conn, err = dial()
	}
	if err == nil {
		rules, err = dump(i.conn, name)
	}
	if err != nil {
		i.close()
		return nil, fmt.Errorf("read nftables table %s: %w", name, err)
	}
	return rules, nil
}

// install writes t unless the kernel has it. With adopt, it keeps a table that an
// earlier process left. After an error an owned table is gone, which fails open.
func (i *installer) install(t table, adopt bool) (err error) {
	defer func() {
		if err != nil {
			i.close()
			err = fmt.Errorf("install nftables table %s: %w", t.name, err)
		}
	}()
	if err := i.connect(t.owned); err != nil {
		return err
	}

	intact := i.text != ""
	if !t.owned { // other processes can change it
		current, err := dump(i.conn, t.name)
		if err != nil {
			return err
		}
		inherited := i.text == "" && len(current) > 0
		if adopt && inherited {
			return nil
		}
		intact = intact && slices.Equal(current, i.rules)
	}
	var b batch
	switch {
	case !intact:
		b.replace(t)
	case t.String() != i.text:
		b.update(t)
	default:
		return nil
	}
	if err := b.commit(i.conn); err != nil {
		return err
	}
	i.text = t.String()
	if !t.owned {
		i.rules, err = dump(i.conn, t.name)
		if len(i.rules) != t.ruleCount() {
			i.text = "" // changed before it was read back
		}
	}
	return err
}

// connect opens the netlink socket unless it is open. The socket that owns a table is closed early
// when the process exits, because queries are redirected until then.
func (i *installer) connect(owner bool) error {
	if i.conn != nil {
		return nil
	}
	conn, err := dial()
	if err != nil {
		return err
	}
	i.conn = conn
	if raw, err := conn.SyscallConn(); err == nil && owner {
		_ = raw.Control(func(fd uintptr) { i.release = exitorder.First(int(fd)) })
	}
	return nil
}

func (i *installer) close() {
	if i.conn != nil {
		_ = i.conn.Close()
	}
	if i.release != nil {
		i.release()
	}
	*i = installer{}
}

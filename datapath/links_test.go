package datapath_test

import (
	"errors"
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/miekg/dns"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

const name = "echo.default.svc.cluster.local."

// served waits until the kernel answers the pod.
func served(t *testing.T, l *testbed.Testbed, d *daemon, pod *testbed.Pod) {
	t.Helper()
	before := d.await("it runs", func(state) bool { return true })
	d.await("the kernel answers "+pod.Name, func(s state) bool {
		ask(t, pod, servers(l)[0], name, dns.TypeA)
		return s.Positive > before.Positive+1
	})
}

// onLink does something with a link of a namespace.
func onLink(t *testing.T, ns *testbed.Namespace, name string, do func(netlink.Link) error) {
	t.Helper()
	err := ns.Do(func() error {
		link, err := netlink.LinkByName(name)
		if err != nil {
			return err
		}
		return do(link)
	})
	if err != nil {
		t.Fatalf("link %s: %v", name, err)
	}
}

// filters returns the names and handles of a link's filters, the first to see a packet first.
func filters(t *testing.T, l *testbed.Testbed, link string) (names []string) {
	t.Helper()
	onLink(t, l.Node.Namespace, link, func(veth netlink.Link) error {
		all, err := netlink.FilterList(veth, netlink.HANDLE_MIN_INGRESS)
		for _, f := range all {
			if b, ok := f.(*netlink.BpfFilter); ok {
				names = append(names, fmt.Sprintf("%s %#x", b.Name, b.Handle))
			}
		}
		return err
	})
	return names
}

// Proofs end with their link.
func TestLinkGoes(t *testing.T) {
	l := testenv.New(t)
	testenv.AddDNS(t, l, "dns")
	pod, other := testenv.AddPod(t, l, "client"), testenv.AddPod(t, l, "other")
	d := start(t, l, orders{Servers: servers(l)})
	served(t, l, d, pod)
	served(t, l, d, other)
	if err := pod.Unplug(); err != nil {
		t.Fatal(err)
	}
	d.await("the pod is forgotten, the other is not", func(s state) bool {
		return len(s.Links) == 2 && len(s.Clients) == 1 && s.Clients[0].Address == other.IP4
	})
}

// What a killed process leaves on a link does nothing, and goes with the next one's start.
func TestLeftOverFilters(t *testing.T) {
	l := testenv.New(t)
	testenv.AddDNS(t, l, "dns")
	pod := testenv.AddPod(t, l, "client")
	first := start(t, l, orders{Servers: servers(l), Clsact: true})
	served(t, l, first, pod)
	if err := first.Signal(syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	<-first.Done()
	left := filters(t, l, "veth3")
	if len(left) != 1 {
		t.Fatalf("a killed process has left %q, want one filter", left)
	}
	// What it had taken is lost, and what comes until nobody has read for 100 ms.
	for deadline := time.Now().Add(10 * time.Second); ; {
		if _, err := tryAsk(t.Context(), pod, servers(l)[0], "after.uncached.example.com.", dns.TypeA); err == nil {
			break
		} else if time.Now().After(deadline) {
			t.Fatalf("the left filter takes queries: %v", err)
		}
	}
	rcodes, slowest := clients(t, l, pod, "left", 50)
	t.Logf("without a daemon: %v, slowest %v", rcodes, slowest)
	second := start(t, l, orders{Servers: servers(l), Clsact: true})
	served(t, l, second, pod)
	if now := filters(t, l, "veth3"); len(now) != 1 {
		t.Errorf("beside a new process: %q, want one filter", now)
	}
	second.tell(func(o *orders) { o.Close = true })
	if now := filters(t, l, "veth3"); len(now) != 0 {
		t.Errorf("after a process that has left by itself: %q, want none", now)
	}
}

// Another owner's filter, added after ours, would be the first to see a packet, and end the walk.
func TestOtherOwner(t *testing.T) {
	l := testenv.New(t)
	testenv.AddDNS(t, l, "dns")
	pod := testenv.AddPod(t, l, "client")
	d := start(t, l, orders{Servers: servers(l), Clsact: true})
	served(t, l, d, pod)
	program, err := ebpf.NewProgram(&ebpf.ProgramSpec{Type: ebpf.SchedCLS, License: "GPL", Instructions: asm.Instructions{
		asm.Mov.Imm(asm.R0, 0), // TC_ACT_OK
		asm.Return(),
	}})
	if err != nil {
		t.Fatal(err)
	}
	defer program.Close()
	err = l.Node.Do(func() error {
		veth, err := netlink.LinkByName("veth3")
		if err != nil {
			return err
		}
		for _, parent := range []uint32{netlink.HANDLE_MIN_INGRESS, netlink.HANDLE_MIN_EGRESS} {
			err = errors.Join(err, netlink.FilterAdd(&netlink.BpfFilter{Fd: program.FD(), Name: "other", DirectAction: true, FilterAttrs: netlink.FilterAttrs{
				LinkIndex: veth.Attrs().Index, Parent: parent, Handle: 1, Protocol: unix.ETH_P_ALL, Priority: 1,
			}}))
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	d.await("ours is in front again", func(state) bool {
		now := filters(t, l, "veth3")
		return len(now) == 2 && strings.HasPrefix(now[0], "tap_ingress") && now[1] == "other 0x1"
	})
	served(t, l, d, pod)
	err = l.Node.Do(func() error { // all go, as when Cilium changes to tcx
		veth, err := netlink.LinkByName("veth3")
		if err != nil {
			return err
		}
		all, err := netlink.FilterList(veth, netlink.HANDLE_MIN_INGRESS)
		for _, f := range all {
			err = errors.Join(err, netlink.FilterDel(f))
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	served(t, l, d, pod)
}

// Before Linux 6.6 a new link is left alone until its network plugin has done its work: the CNI plugin bandwidth
// adds an ingress qdisc, which there cannot be beside ours. And whoever deletes our qdisc gets it back.
func TestNetworkPlugins(t *testing.T) {
	l := testenv.New(t)
	testenv.AddDNS(t, l, "dns")
	d := start(t, l, orders{Servers: servers(l), Clsact: true})
	pod := testenv.AddPod(t, l, "client")
	qdisc := func(kind string, do func(netlink.Qdisc) error) {
		t.Helper()
		onLink(t, l.Node.Namespace, "veth3", func(veth netlink.Link) error {
			return do(&netlink.GenericQdisc{QdiscType: kind, QdiscAttrs: netlink.QdiscAttrs{
				LinkIndex: veth.Attrs().Index, Handle: netlink.MakeHandle(0xffff, 0), Parent: netlink.HANDLE_INGRESS,
			}})
		})
	}
	d.tell(func(*orders) {}) // it looks at the links
	qdisc("ingress", netlink.QdiscAdd)
	qdisc("ingress", netlink.QdiscDel)
	for range 2 {
		before := d.await("it runs", func(state) bool { return true })
		d.await("the kernel answers", func(s state) bool {
			d.tell(func(*orders) {}) // dnsguard looks every two seconds
			ask(t, pod, servers(l)[0], name, dns.TypeA)
			return s.Positive > before.Positive+1
		})
		qdisc("clsact", netlink.QdiscDel)
	}
}

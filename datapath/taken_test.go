package datapath_test

import (
	"fmt"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"
	"github.com/vishvananda/netlink"

	"github.com/dnsguard/dnsguard/datapath"
	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// clients asks for n names, one every 10 ms, and returns how many got each rcode and how long the
// slowest took. A query without an answer fails the test.
func clients(t *testing.T, l *testbed.Testbed, pod *testbed.Pod, label string, n int) (rcodes map[int]int, slowest time.Duration) {
	t.Helper()
	type result struct {
		rcode int
		took  time.Duration
		err   error
	}
	results := make(chan result, n)
	for i := range n {
		go func() {
			time.Sleep(time.Duration(i) * 10 * time.Millisecond)
			began := time.Now()
			m, err := tryAsk(t.Context(), pod, servers(l)[0], fmt.Sprintf("%s-%d.uncached.example.com.", label, i), dns.TypeA)
			r := result{took: time.Since(began), err: err}
			if err == nil {
				r.rcode = m.Rcode
			}
			results <- r
		}()
	}
	rcodes = map[int]int{}
	for range n {
		r := <-results
		if r.err != nil {
			t.Errorf("a query without an answer after %v: %v", r.took, r.err)
			continue
		}
		rcodes[r.rcode]++
		slowest = max(slowest, r.took)
	}
	return rcodes, slowest
}

// Whichever goroutine of the query path hangs, every query has its answer, and we answer again when
// it goes on.
func TestHang(t *testing.T) {
	l := testenv.New(t)
	testenv.AddDNS(t, l, "dns")
	pod := testenv.AddPod(t, l, "client")
	d := start(t, l, orders{Servers: servers(l), Simple: true})
	awaitOurs := func() { // every answer, not one in a few
		for deadline, n := time.Now().Add(20*time.Second), 0; n < 20; n++ {
			if ask(t, pod, servers(l)[0], name, dns.TypeA).Rcode != dns.RcodeNameError {
				n = 0
				time.Sleep(10 * time.Millisecond)
			}
			if time.Now().After(deadline) {
				t.Fatal("the tap does not answer")
			}
		}
	}
	for _, what := range []string{reader, handler, keeper} {
		t.Run(what, func(t *testing.T) {
			awaitOurs()
			d.tell(func(o *orders) { o.Hang = what })
			if what == keeper { // it has to have something to do
				go func() { _, _ = tryAsk(t.Context(), pod, servers(l)[0], "silent.example.com.", dns.TypeA) }()
			}
			rcodes, slowest := clients(t, l, pod, what, 200)
			s, err := d.state()
			if err != nil {
				t.Fatal(err)
			}
			t.Logf("%v, slowest %v, left to the ordinary path: %v", rcodes, slowest, s.Passed)
			if rcodes[dns.RcodeSuccess] == 0 {
				t.Error("the ordinary path has answered nothing")
			}
			d.tell(func(o *orders) { o.Hang = "" })
		})
	}
	// Nor does a process that is to end wait for it.
	awaitOurs()
	d.tell(func(o *orders) { o.Hang = reader })
	ask(t, pod, servers(l)[0], name, dns.TypeA)
	if err := d.order(func(o *orders) { o.Close = true }); err == nil || !strings.Contains(err.Error(), "hangs") {
		t.Errorf("closed with %v, want to be told what hangs", err)
	}
}

// dnsguard's own way to the upstream is cut, the clients' is not.
func TestOwnPathCut(t *testing.T) {
	l := testenv.New(t)
	testenv.AddDNS(t, l, "dns")
	pod := testenv.AddPod(t, l, "client")
	d := start(t, l, orders{Servers: servers(l)})
	ask(t, pod, servers(l)[0], "echo.default.svc.cluster.local.", dns.TypeA)
	d.tell(func(o *orders) { o.Cut = true })
	waited := 0
	for i := range 100 {
		began := time.Now()
		if m := ask(t, pod, servers(l)[0], fmt.Sprintf("name-%d.uncached.example.com.", i), dns.TypeA); m.Rcode != dns.RcodeSuccess {
			t.Errorf("name %d: %v", i, m)
		}
		if took := time.Since(began); took > 500*time.Millisecond {
			waited++
			t.Logf("name %d took %v", i, took)
		}
	}
	s, err := d.state()
	if err != nil {
		t.Fatal(err)
	}
	if s.Passed[datapath.GivenBack] > 3 || waited > 3 {
		t.Errorf("%d queries waited for us and %d were given back, want two, by which we notice", waited, s.Passed[datapath.GivenBack])
	}
}

// A daemon that ends gives back what it has in hand, and nobody else is there to help.
func TestClose(t *testing.T) {
	for _, clsact := range []bool{false, true} {
		t.Run(fmt.Sprintf("clsact=%v", clsact), func(t *testing.T) {
			l := testenv.New(t)
			testenv.AddDNS(t, l, "dns")
			pod := testenv.AddPod(t, l, "client")
			d := start(t, l, orders{Servers: servers(l), Clsact: clsact})
			served(t, l, d, pod)
			d.tell(func(o *orders) { o.Cut = true })
			closed := make(chan error)
			go func() {
				d.await("queries are open", func(s state) bool { return s.Taken > 10 })
				closed <- d.order(func(o *orders) { o.Close = true })
			}()
			if rcodes, slowest := clients(t, l, pod, "close", 30); rcodes[dns.RcodeSuccess] != 30 {
				t.Errorf("%v, slowest %v", rcodes, slowest)
			}
			if err := <-closed; err != nil {
				t.Error(err)
			}
		})
	}
}

// The upstream fails every question. With us it gets hardly more of them than without.
func TestOfferedLoad(t *testing.T) {
	l := testenv.New(t)
	pods := testenv.AddDNS(t, l, "dns")
	pod := testenv.AddPod(t, l, "client")
	d := start(t, l, orders{Servers: servers(l), Spent: true})
	ask(t, pod, servers(l)[0], "echo.default.svc.cluster.local.", dns.TypeA)
	if err := pods[0].Server.SetFaults(testbed.Faults{Rcode: dns.RcodeServerFailure}); err != nil {
		t.Fatal(err)
	}
	before, _ := pods[0].Server.Total()
	const n = 600
	rcodes, _ := clients(t, l, pod, "load", n)
	after, _ := pods[0].Server.Total()
	s, err := d.state()
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("%d queries: the upstream got %d, clients %v, left to the ordinary path: %v", n, after-before, rcodes, s.Passed)
	if got := after - before; got > n+n/10 {
		t.Errorf("the upstream got %d questions for %d queries", got, n)
	}
}

// An answer that the pod's link does not take in one frame comes by the ordinary path, in fragments.
func TestAnswerTooLong(t *testing.T) {
	l := testenv.New(t)
	zone, err := testbed.ParseZone("example.org.", "$TTL 60\n@ SOA ns host 1 7200 1800 86400 60\nlong 0 TXT "+strings.Repeat("\""+strings.Repeat("x", 200)+"\" ", 4))
	if err != nil {
		t.Fatal(err)
	}
	server, err := l.AddDNS(t.Context(), "dns", zone)
	if err == nil {
		err = l.DNS.SetEndpoints(testbed.Endpoints(server)...)
	}
	if err != nil {
		t.Fatal(err)
	}
	pod := testenv.AddPod(t, l, "client")
	d := start(t, l, orders{Servers: servers(l)})
	onLink(t, l.Node.Namespace, "veth3", func(veth netlink.Link) error { return netlink.LinkSetMTU(veth, 600) })
	long := new(dns.Msg).SetQuestion("long.example.org.", dns.TypeTXT).SetEdns0(1232, false)
	// The server learns the link's size by its first answer, which is lost.
	for deadline := time.Now().Add(20 * time.Second); ; {
		if _, err := exchange(t.Context(), pod, servers(l)[0], long); err == nil {
			break
		} else if time.Now().After(deadline) {
			t.Fatalf("the ordinary path has no answer: %v", err)
		}
	}
	ask(t, pod, servers(l)[0], "example.org.", dns.TypeSOA) // fragments prove nothing
	if answer := askFor(t, pod, servers(l)[0], long); len(answer.Answer) != 1 {
		t.Errorf("answer: %v", answer)
	}
	s, err := d.state()
	if err != nil {
		t.Fatal(err)
	}
	if s.Taken != 1 || s.Passed[datapath.GivenBack] != 1 {
		t.Errorf("%d queries taken, %d given back, want 1 and 1", s.Taken, s.Passed[datapath.GivenBack])
	}
}

// ANY is asked like any other type.
func TestAny(t *testing.T) {
	l := testenv.New(t)
	testenv.AddDNS(t, l, "dns")
	pod := testenv.AddPod(t, l, "client")
	want := ask(t, pod, servers(l)[0], name, dns.TypeANY)
	start(t, l, orders{Servers: servers(l)})
	ask(t, pod, servers(l)[0], name, dns.TypeA)
	got := ask(t, pod, servers(l)[0], name, dns.TypeANY)
	if got.Id = want.Id; got.String() != want.String() {
		t.Errorf("answer: %v\nwant %v", got, want)
	}
}

// While no upstream answers, a new pod gets what its twin gets, and nobody else does.
func TestInheritance(t *testing.T) {
	l := testenv.New(t)
	pods := testenv.AddDNS(t, l, "dns")
	twin := testenv.AddPod(t, l, "twin")
	d := start(t, l, orders{Servers: servers(l)})
	served(t, l, d, twin)
	if err := pods[0].Server.SetFaults(testbed.Faults{Unresponsive: true}); err != nil {
		t.Fatal(err)
	}
	heir, stranger := testenv.AddPod(t, l, "heir"), testenv.AddPod(t, l, "stranger")
	d.tell(func(o *orders) {
		o.Down = true
		o.Twins = map[netip.Addr][]string{heir.IP4: {twin.IP4.String()}}
	})
	d.await("the new pods' links have a tap", func(s state) bool { return len(s.Links) == 4 })
	if m := ask(t, heir, servers(l)[0], name, dns.TypeA); len(m.Answer) != 1 {
		t.Errorf("answer: %v", m)
	}
	if m, err := tryAsk(t.Context(), stranger, servers(l)[0], name, dns.TypeA); err == nil {
		t.Errorf("a stranger is answered: %v", m)
	}
	// Nor does it help to send from the heir's address.
	onLink(t, stranger.Namespace, "eth0", func(link netlink.Link) error {
		address := &netlink.Addr{IPNet: &net.IPNet{IP: heir.IP4.AsSlice(), Mask: net.CIDRMask(32, 32)}}
		if err := netlink.AddrAdd(link, address); err != nil {
			return err
		}
		client := dns.Client{Timeout: time.Second, Dialer: &net.Dialer{LocalAddr: &net.UDPAddr{IP: address.IP}}}
		if m, _, err := client.ExchangeContext(t.Context(), new(dns.Msg).SetQuestion(name, dns.TypeA), servers(l)[0].String()+":53"); err == nil {
			return fmt.Errorf("a forger is answered: %v", m)
		}
		return nil
	})
}

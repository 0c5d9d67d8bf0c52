package datapath_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/datapath"
	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/iptables"
	"github.com/dnsguard/dnsguard/resolver"
	"github.com/dnsguard/dnsguard/resolver/cache"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

// The tests run a process of this test binary in the laboratory's node: the tap with the
// real resolver, whose upstream is the DNS Service by the node's ordinary path. It listens
// for orders, and its clients live in pods.

func TestMain(m *testing.M) {
	if os.Getenv(roleEnv) == "" {
		os.Exit(m.Run())
	}
	fmt.Fprintln(os.Stderr, runDaemon())
	os.Exit(1)
}

// orders are what a daemon is started with, and told later.
type orders struct {
	Servers []netip.Addr
	Ends    []netip.Addr // endpoints
	Clsact  bool
	Cut     bool                    // its questions get no answer
	Down    bool                    // it knows that
	Spent   bool                    // the retry budget is spent
	Twins   map[netip.Addr][]string // as Config.Twins
	Close   bool
	Simple  bool   // the handler is simple, not the resolver
	Hang    string // what hangs
	Port    uint16 // for orders; two daemons on one node have two
}

// What can hang of the simple handler's query path.
const (
	reader  = "reader"  // the goroutine that takes queries
	handler = "handler" // those that work on them
	keeper  = "keeper"  // the one that gives them back
)

type process struct {
	orders atomic.Pointer[orders]
	asked  atomic.Int64
}

// Exchange implements resolver.Forwarder.
func (p *process) Exchange(ctx context.Context, q upstream.Query) (upstream.Response, error) {
	p.asked.Add(1)
	ctx, cancel := context.WithTimeout(ctx, 1500*time.Millisecond)
	defer cancel()
	o := p.orders.Load()
	if o.Cut {
		<-ctx.Done()
		return upstream.Response{}, ctx.Err()
	}
	query := dnswire.AppendQuery(nil, uint16(p.asked.Load()), dnswire.FlagRD, q.Name, q.Type, q.Class, &dnswire.OPT{Size: 1232, DO: q.DO})
	conn, err := (&net.Dialer{Control: datapath.Own}).DialContext(ctx, "udp", netip.AddrPortFrom(o.Servers[0], 53).String())
	if err != nil {
		return upstream.Response{}, err
	}
	defer conn.Close()
	deadline, _ := ctx.Deadline()
	_ = conn.SetDeadline(deadline)
	if _, err := conn.Write(query); err != nil {
		return upstream.Response{}, err
	}
	msg := make([]byte, 4096)
	n, err := conn.Read(msg)
	if err != nil {
		return upstream.Response{}, err
	}
	m := new(dns.Msg)
	return upstream.Response{Msg: m}, m.Unpack(msg[:n])
}

// hang waits as long as the orders want it.
func (p *process) hang(what string) {
	for p.orders.Load().Hang == what {
		time.Sleep(time.Millisecond)
	}
}

// simple answers NXDOMAIN to all but names that begin with "silent".
type simple struct{ *process }

func (s simple) Serve(q *datapath.Query, dst []byte) ([]byte, bool) {
	s.hang(reader)
	var query dnswire.Query
	msg := q.Message()
	dnswire.ParseQuery(msg, &query)
	answer := dnswire.AppendError(dst, msg, &query, dnswire.RcodeNXDomain, dnswire.OPT{Size: 1232})
	if s.orders.Load().Hang == handler || bytes.HasPrefix(query.Name(msg), []byte("\x06silent")) {
		go func() {
			s.hang(handler)
			time.Sleep(2 * time.Second)
			q.Answer(answer)
		}()
		return nil, true
	}
	return answer, false
}

func (s simple) Retry(*datapath.Query) bool {
	s.hang(keeper)
	return true
}

func (simple) Served(int, time.Duration) {}

func (simple) Used([]byte, uint16) {}

// Retry is the upstream's budget.
func (p *process) Retry([]byte) bool { return !p.orders.Load().Spent }

func runDaemon() error {
	p := &process{}
	first := &orders{}
	if err := json.Unmarshal([]byte(os.Getenv("TAP_ORDERS")), first); err != nil {
		return err
	}
	p.orders.Store(first)
	c, err := cache.New(8 << 20)
	if err != nil {
		return err
	}
	zones, err := cache.NewZones([]cache.Zone{{Name: ".", Terms: cache.Terms{Positive: time.Hour, Negative: time.Hour, Stale: time.Hour}}})
	if err != nil {
		return err
	}
	r, err := resolver.New(c, resolver.Settings{
		Forwarder: p, Zones: zones, StaleAfter: 1200 * time.Millisecond, Prefetch: true,
		Limits: resolver.Limits{InFlight: 1000, InFlightPerClient: 1000, Conns: 1, ConnsPerClient: 1},
	})
	if err != nil {
		return err
	}
	t, err := datapath.New(datapath.Config{
		Clsact: first.Clsact,
		Twins: func(client netip.Addr) (twins []netip.Addr) {
			for _, a := range p.orders.Load().Twins[client] {
				twins = append(twins, netip.MustParseAddr(a))
			}
			return twins
		},
	})
	if err != nil {
		return err
	}
	apply := func(o *orders) error {
		p.orders.Store(o)
		t.SetUpstreamDown(o.Down)
		if o.Close {
			return t.Close()
		}
		return t.Update(datapath.Settings{Servers: o.Servers, Endpoints: o.Ends})
	}
	if err := apply(first); err != nil {
		return err
	}
	if len(first.Ends) > 0 {
		go iptables.Run(context.Background(), iptables.Config{ClusterIPs: first.Servers, Priority: datapath.Priority}, func(iptables.Status) {})
	}
	served := make(chan error, 1)
	go func() {
		if first.Simple {
			served <- t.Serve(simple{p})
		} else {
			served <- r.ServeTap(t)
		}
	}()
	l, err := (&net.ListenConfig{}).Listen(context.Background(), "tcp", first.address())
	if err != nil {
		return err
	}
	return http.Serve(l, http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		if req.Method == http.MethodPost {
			o := &orders{}
			if err := errorsJoin(json.NewDecoder(req.Body).Decode(o), apply(o)); err != nil {
				http.Error(w, err.Error(), http.StatusInternalServerError)
			}
			return
		}
		s := state{Stats: t.Stats(), Resolver: r.Stats(), Asked: p.asked.Load()}
		for i, l := range s.Links {
			if l.Err != nil {
				s.Problems = append(s.Problems, l.Err.Error())
				s.Links[i].Err = nil
			}
		}
		s.Clients, err = t.Clients()
		if err := errorsJoin(err, t.Check()); err != nil {
			s.Problems = append(s.Problems, err.Error())
		}
		_ = json.NewEncoder(w).Encode(s)
	}))
}

func errorsJoin(errs ...error) error {
	for _, err := range errs {
		if err != nil {
			return err
		}
	}
	return nil
}

// address is where a daemon takes orders.
func (o *orders) address() string {
	return netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, 0, 0, 1}), 5380+o.Port).String()
}

// roleEnv says that this process is a daemon.
const roleEnv = "TAP_TEST_DAEMON"

// state is what a daemon tells.
type state struct {
	datapath.Stats
	Resolver resolver.Stats
	Clients  []datapath.Client
	Asked    int64
	Problems []string
}

// daemon is a running one.
type daemon struct {
	*testbed.Process
	t      testing.TB
	orders orders
	http   http.Client
}

// start starts a daemon in the node, and returns when its tap is on every pod's link.
func start(t testing.TB, l *testbed.Testbed, o orders) *daemon {
	t.Helper()
	d := &daemon{t: t, orders: o, http: http.Client{Transport: &http.Transport{
		DisableKeepAlives: true,
		DialContext: func(ctx context.Context, network, addr string) (net.Conn, error) {
			return l.Node.Dial(ctx, network, addr)
		},
	}}}
	text, err := json.Marshal(o)
	if err != nil {
		t.Fatal(err)
	}
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	d.Process, err = l.Node.Start(testbed.Command{Path: exe, Env: append(os.Environ(), roleEnv+"=tap", "TAP_ORDERS="+string(text)), Stdout: os.Stderr, Stderr: os.Stderr})
	if err != nil {
		t.Fatal(err)
	}
	d.await("the tap works", func(s state) bool { return len(s.Links) > 0 && len(s.Problems) == 0 })
	return d
}

// tell gives the daemon new orders.
func (d *daemon) tell(change func(o *orders)) {
	d.t.Helper()
	if err := d.order(change); err != nil {
		d.t.Fatal(err)
	}
}

// order is tell, and returns what the daemon says.
func (d *daemon) order(change func(o *orders)) error {
	change(&d.orders)
	text, err := json.Marshal(d.orders)
	if err != nil {
		return err
	}
	resp, err := d.call(http.MethodPost, bytes.NewReader(text))
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if text, _ := io.ReadAll(resp.Body); resp.StatusCode != http.StatusOK {
		return errors.New(strings.TrimSpace(string(text)))
	}
	return nil
}

func (d *daemon) call(method string, body io.Reader) (*http.Response, error) {
	r, err := http.NewRequestWithContext(d.t.Context(), method, "http://"+d.orders.address(), body)
	if err != nil {
		return nil, err
	}
	return d.http.Do(r)
}

func (d *daemon) state() (s state, err error) {
	resp, err := d.call(http.MethodGet, nil)
	if err != nil {
		return s, err
	}
	defer resp.Body.Close()
	return s, json.NewDecoder(resp.Body).Decode(&s)
}

// await waits until the daemon's state is as wanted.
func (d *daemon) await(what string, ok func(state) bool) (s state) {
	d.t.Helper()
	var err error
	for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); time.Sleep(5 * time.Millisecond) {
		if s, err = d.state(); err == nil && ok(s) {
			return s
		}
	}
	d.t.Fatalf("%s: not so within a minute: %+v, %v", what, s, err)
	return s
}

// ask sends a query from a pod and returns the answer.
func ask(t testing.TB, pod *testbed.Pod, server netip.Addr, name string, qtype uint16) *dns.Msg {
	t.Helper()
	return askFor(t, pod, server, new(dns.Msg).SetQuestion(name, qtype))
}

func askFor(t testing.TB, pod *testbed.Pod, server netip.Addr, query *dns.Msg) *dns.Msg {
	t.Helper()
	m, err := exchange(t.Context(), pod, server, query)
	if err != nil {
		t.Fatalf("%s asks %v for %v: %v", pod.Name, server, query, err)
	}
	return m
}

func tryAsk(ctx context.Context, pod *testbed.Pod, server netip.Addr, name string, qtype uint16) (*dns.Msg, error) {
	return exchange(ctx, pod, server, new(dns.Msg).SetQuestion(name, qtype))
}

func exchange(ctx context.Context, pod *testbed.Pod, server netip.Addr, m *dns.Msg) (*dns.Msg, error) {
	query, err := m.Pack()
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	answer, err := testbed.Exchange(ctx, pod.Namespace, "udp", netip.AddrPortFrom(server, 53), query)
	if err != nil {
		return nil, err
	}
	m = &dns.Msg{}
	return m, m.Unpack(answer)
}

// servers returns the DNS Service's addresses.
func servers(l *testbed.Testbed) (all []netip.Addr) {
	all = append(all, l.DNS.Addr(true).Addr())
	if l.IPv6 {
		all = append(all, l.DNS.Addr(false).Addr())
	}
	return all
}

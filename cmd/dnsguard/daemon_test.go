//go:build linux

package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed/hostenv"
	"github.com/dnsguard/dnsguard/internal/admin"
	"github.com/dnsguard/dnsguard/internal/cli"
	"github.com/dnsguard/dnsguard/resolver"
)

// patience is the deadline for what must happen. It allows for a host that stalls.
const patience = time.Minute

func writeFile(t *testing.T, name, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// freeAddr returns a random address in 127.0.0.0/8. A free port on 127.0.0.1 could be
// taken before the daemon binds it. The port is below the ephemeral range, and above those on which
// another DNS server may have bound all addresses.
func freeAddr() netip.AddrPort {
	host := rand.Uint32()
	last := 2 + byte(host)&0x7f // never 127.0.0.1 or the broadcast address
	return netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, byte(host >> 16), byte(host >> 8), last}), 25300)
}

// startUpstream serves one address record for every name.
func startUpstream(t *testing.T, address string) netip.AddrPort {
	t.Helper()
	pc, err := net.ListenUDP("udp4", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	s := &dns.Server{PacketConn: pc, Handler: dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
		m := new(dns.Msg)
		m.SetReply(q)
		rr, err := dns.NewRR(fmt.Sprintf("%s 60 IN A %s", q.Question[0].Name, address))
		if err != nil {
			t.Error(err)
		}
		m.Answer = []dns.RR{rr}
		_ = w.WriteMsg(m)
	})}
	done := make(chan error)
	go func() { done <- s.ActivateAndServe() }()
	t.Cleanup(func() {
		_ = pc.Close() // unlike Shutdown, this also stops a server that has yet to start
		<-done
	})
	return pc.LocalAddr().(*net.UDPAddr).AddrPort()
}

// lines collects what a daemon logs.
type lines struct {
	mu  sync.Mutex
	buf bytes.Buffer
}

func (l *lines) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.buf.Write(b)
}

func (l *lines) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.buf.String()
}

// running is a daemon under test.
type running struct {
	t       *testing.T
	log     *lines
	file    string
	control string
	listen  netip.AddrPort
	http    string
	end     context.CancelFunc
	code    chan int
}

// start runs `dnsguard run` on a configuration file, in this process.
func start(t *testing.T, upstream netip.AddrPort, more ...string) *running {
	t.Helper()
	r := &running{
		t:       t,
		log:     new(lines),
		listen:  freeAddr(),
		http:    freeAddr().String(),
		control: filepath.Join(hostenv.SocketDir(t), "control.sock"),
		code:    make(chan int, 1),
	}
	r.file = writeFile(t, "config.yaml", r.configuration(r.listen, upstream, strings.Join(more, "\n")))
	ctx, cancel := context.WithCancel(context.Background())
	r.end = cancel
	go func() {
		r.code <- execute(ctx, io.Discard, r.log, []string{"run", "--config", r.file})
	}()
	t.Cleanup(func() {
		cancel()
		r.exited()
	})
	r.eventually("ready", r.ready)
	return r
}

func (r *running) configuration(listen, upstream netip.AddrPort, more string) string {
	if !strings.Contains(more, "kubernetes:") {
		more = "kubernetes: {source: none}\n" + more
	}
	return fmt.Sprintf(`listen: [%v]
http: %q
control: %q
upstreams: [{zones: [., cluster.local, in-addr.arpa, ip6.arpa], servers: [%v]}]
log: {format: text}
%s`, listen, r.http, r.control, upstream, more)
}

// rewrite replaces the configuration file as editors do.
func (r *running) rewrite(text string) {
	r.t.Helper()
	next := r.file + ".new"
	if err := os.WriteFile(next, []byte(text), 0o600); err != nil {
		r.t.Fatal(err)
	}
	if err := os.Rename(next, r.file); err != nil {
		r.t.Fatal(err)
	}
}

// exited stops the daemon and returns its exit code.
func (r *running) exited() int {
	r.end()
	code := <-r.code
	r.code <- code
	return code
}

// eventually polls a condition, and fails if the daemon exits first.
func (r *running) eventually(what string, is func() bool) {
	r.t.Helper()
	deadline := time.Now().Add(patience)
	for !is() {
		select {
		case code := <-r.code:
			r.code <- code // for the cleanup
			r.t.Fatalf("the daemon exited with code %d before it was %s:\n%s", code, what, r.log)
		case <-time.After(10 * time.Millisecond):
		}
		if time.Now().After(deadline) {
			r.t.Fatalf("not %s in %v:\n%s", what, patience, r.log)
		}
	}
}

// get requests a path over the control socket.
func (r *running) get(path string) (string, error) {
	return admin.Get(r.t.Context(), r.control, path)
}

// ready reports whether the daemon is ready, possibly with warnings.
func (r *running) ready() bool {
	_, err := r.get("/readyz")
	return err == nil
}

// statusz requests the status over TCP, in the format that accept names.
func (r *running) statusz(t *testing.T, accept string) string {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+r.http+"/statusz", nil)
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("Accept", accept)
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil || resp.StatusCode != http.StatusOK {
		t.Fatalf("%s: %v, %s:\n%s", accept, err, resp.Status, body)
	}
	return string(body)
}

// exports reports whether /metrics has a sample.
func (r *running) exports(sample string) bool {
	text, err := r.get("/metrics")
	return err == nil && strings.Contains(text, "\n"+sample+"\n")
}

// lookup returns the address that the daemon gives for a name.
func (r *running) lookup(network string, server netip.AddrPort, name string) string {
	r.t.Helper()
	q := new(dns.Msg)
	q.SetQuestion(name, dns.TypeA)
	m, _, err := (&dns.Client{Net: network, Timeout: patience}).Exchange(q, server.String())
	if err != nil {
		return err.Error()
	}
	if len(m.Answer) != 1 {
		return dns.RcodeToString[m.Rcode]
	}
	return m.Answer[0].(*dns.A).A.String()
}

// TestRun covers a daemon's lifecycle: queries, commands and shutdown.
func TestRun(t *testing.T) {
	upstream := startUpstream(t, "192.0.2.1")
	r := start(t, upstream)
	for _, network := range []string{"udp", "tcp"} {
		if got := r.lookup(network, r.listen, "www.example.com."); got != "192.0.2.1" {
			t.Errorf("%s: %s", network, got)
		}
	}

	// A response may be sent before it is counted.
	r.eventually("counting both queries", func() bool { return r.exports("dnsguard_query_duration_seconds_count 2") })

	t.Run("health", func(t *testing.T) {
		for _, args := range [][]string{{"health"}, {"health", "--ready"}} {
			args = append(args, "--control", r.control, "--timeout", patience.String())
			if code, out, err := runCLI(t, args...); code != cli.ExitOK || !strings.HasPrefix(out, "ok\n") {
				t.Errorf("%v: code %d, %q, %q", args, code, out, err)
			}
		}
	})

	t.Run("explain", func(t *testing.T) {
		code, out, err := runCLI(t, "explain", "www.example.com", "--namespace", "shop", "--control", r.control)
		if code != cli.ExitOK || !strings.Contains(out, "www.example.com.shop.svc.cluster.local.") || !strings.Contains(out, "192.0.2.1") {
			t.Errorf("code %d: %s\n%s", code, err, out)
		}
		code, out, err = runCLI(t, "explain", "www.example.com.", "-o", "json", "--control", r.control)
		var x resolver.Explanation
		if jerr := json.Unmarshal([]byte(out), &x); code != cli.ExitOK || jerr != nil || len(x.Steps) != 1 || !x.Steps[0].States[0].Cached {
			t.Errorf("code %d: %s, %v\n%s", code, err, jerr, out)
		}
		if code, _, err := runCLI(t, "explain", "a..b", "--control", r.control); code != cli.ExitUsage || !strings.Contains(err, "a..b") {
			t.Errorf("code %d: %s", code, err)
		}
	})

	t.Run("top", func(t *testing.T) {
		code, out, err := runCLI(t, "top", "--control", r.control)
		if code != cli.ExitOK || !regexp.MustCompile(`\n\(host\) +2 +50% `).MatchString(out) {
			t.Errorf("code %d: %s\n%s", code, err, out)
		}
		if _, out, _ := runCLI(t, "top", "--control", r.control, "--client-namespace", "shop"); !strings.HasPrefix(out, "No queries from namespace shop ") {
			t.Errorf("for another namespace: %s", out)
		}
	})

	t.Run("statusz", func(t *testing.T) {
		text, err := r.get("/statusz")
		if err != nil || !strings.Contains(text, r.listen.String()) || !strings.Contains(text, upstream.String()) {
			t.Errorf("%v:\n%s", err, text)
		}
		for accept, want := range map[string]string{"application/json": `"severity": "`, "text/html,*/*": "<h1>", "*/*": "\nlisten "} {
			if body := r.statusz(t, accept); !strings.Contains(body, want) {
				t.Errorf("%s: no %q in:\n%s", accept, want, body)
			}
		}
	})

	t.Run("no warnings", func(t *testing.T) {
		// The daemon always reads this file. If the host runs a CoreDNS of its own, the daemon rightly
		// warns that the Corefile does not serve the cluster's domain.
		if _, err := os.Stat("/etc/coredns/Corefile"); err == nil {
			hostenv.Missing(t, errors.New("a host without /etc/coredns/Corefile"))
		}
		for _, ready := range []string{"--ready=false", "--ready"} {
			if _, out, err := runCLI(t, "health", ready, "--control", r.control, "--timeout", patience.String()); out != "ok\n" {
				t.Errorf("health %s: %q, %q", ready, out, err)
			}
		}
		for accept, want := range map[string]string{"application/json": `"severity": "fine",`, "text/html": "<h1>DNS on this node is fine.</h1>"} {
			if body := r.statusz(t, accept); !strings.Contains(body, want) {
				t.Errorf("%s: no %q in:\n%s", accept, want, body)
			}
		}
	})

	t.Run("metrics", func(t *testing.T) {
		// Probes and explain must not be counted.
		for _, sample := range []string{
			`dnsguard_queries_total{transport="tcp"} 1`,
			`dnsguard_queries_total{transport="udp"} 1`,
			`dnsguard_query_duration_seconds_count 2`,
			`dnsguard_cache_hits_total{kind="positive"} 1`,
		} {
			if !r.exports(sample) {
				t.Errorf("no sample %s", sample)
			}
		}
	})

	if code := r.exited(); code != cli.ExitOK {
		t.Errorf("exit code %d:\n%s", code, r.log)
	}
	if _, err := os.Stat(r.control); !os.IsNotExist(err) {
		t.Errorf("the control socket is still there: %v", err)
	}
}

// A changed file is reported but not applied, and the daemon stays ready.
func TestChangedConfiguration(t *testing.T) {
	first := startUpstream(t, "192.0.2.1")
	second := startUpstream(t, "192.0.2.2")
	r := start(t, first)
	for _, step := range []struct {
		name           string
		file           string
		valid, restart int // the gauges of the alert DNSGuardConfigNotApplied
		warning        string
	}{
		{"invalid", r.configuration(r.listen, second, "cache: {size: none}\n"), 0, 0, "config-rejected"},
		{"valid", r.configuration(r.listen, second, ""), 1, 1, "restart-required"},
		{"restored", r.configuration(r.listen, first, ""), 1, 0, ""},
	} {
		r.rewrite(step.file)
		r.eventually("reporting the "+step.name+" file", func() bool {
			return r.exports(fmt.Sprintf("dnsguard_config_valid %d", step.valid)) &&
				r.exports(fmt.Sprintf("dnsguard_config_restart_required %d", step.restart))
		})
		for path, want := range map[string]string{"/healthz": "ok", "/readyz": step.warning, "/statusz": step.warning} {
			if body, err := r.get(path); err != nil || !strings.Contains(body, want) {
				t.Errorf("%s file: %s returned %q, %v; want success and %q", step.name, path, body, err, want)
			}
		}
		if got := r.lookup("udp", r.listen, step.name+".example.com."); got != "192.0.2.1" {
			t.Errorf("%s file: got %s, want the first upstream's answer", step.name, got)
		}
	}
}

// A startup error names its cause.
func TestStartErrors(t *testing.T) {
	up := startUpstream(t, "192.0.2.1")
	held, err := net.ListenUDP("udp4", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer held.Close()
	foreign := netip.MustParseAddrPort("192.0.2.77:5353")
	free := func() string { return freeAddr().String() }
	empty := writeFile(t, "resolv.conf", "search example.com\n# nameserver 192.0.2.1\n")
	tests := map[string]struct {
		args []string
		want []string
	}{
		"address not local":    {[]string{"--listen=" + foreign.String()}, []string{foreign.String(), "on no interface of this host"}},
		"port in use":          {[]string{"--listen=" + held.LocalAddr().String()}, []string{held.LocalAddr().String(), "another process"}},
		"no nameservers":       {[]string{"--listen=" + free(), "--upstreams=[{zones: [.], servers: [" + strconv.Quote(empty) + "]}]"}, []string{empty, "no nameservers"}},
		"no such resolv.conf":  {[]string{"--listen=" + free(), "--upstreams=[{zones: [.], servers: [/nonexistent]}]"}, []string{"/nonexistent"}},
		"forwards to itself":   {[]string{"--listen=127.0.0.1:5399", "--upstreams=[{zones: [.], servers: ['127.0.0.1:5399']}]"}, []string{"127.0.0.1:5399"}},
		"unspecified, to self": {[]string{"--listen=0.0.0.0:5399", "--upstreams=[{zones: [.], servers: ['127.0.0.1:5399']}]"}, []string{"127.0.0.1:5399", "loop"}},
		"no service account":   {[]string{"--listen=" + free(), "--kubernetes.source=api", "--guard.enabled=false"}, []string{"kubernetes", "service account"}},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			if slices.Contains(tt.want, foreign.String()) {
				hostenv.RequireNoAddr(t, foreign.Addr())
			}
			args := []string{"run", "--control=" + filepath.Join(hostenv.SocketDir(t), "control.sock"), "--http="}
			if !strings.Contains(strings.Join(tt.args, " "), "--upstreams") {
				args = append(args, fmt.Sprintf("--upstreams=[{zones: [.], servers: ['%v']}]", up))
			}
			var log lines
			ctx, cancel := context.WithTimeout(t.Context(), patience)
			defer cancel()
			code := execute(ctx, io.Discard, &log, append(args, tt.args...))
			if code != cli.ExitFailure {
				t.Fatalf("code %d:\n%s", code, log.String())
			}
			for _, w := range tt.want {
				if !strings.Contains(log.String(), w) {
					t.Errorf("no %q in:\n%s", w, log.String())
				}
			}
		})
	}
}

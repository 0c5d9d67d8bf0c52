package main

import (
	"bufio"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/dnsguard/dnsguard/internal/admin/status"
	"github.com/dnsguard/dnsguard/internal/cli"
)

const (
	fineStatus     = `{"state": "serving", "version": "v1", "severity": "fine", "diagnosis": "all is well"}`
	degradedStatus = `{"state": "serving", "version": "v1", "severity": "degraded", "diagnosis": "lookups fail"}`
)

// contains checks that text has each of the parts. Runs of spaces count as one.
func contains(t *testing.T, text string, parts ...string) {
	t.Helper()
	squeezed := strings.Join(strings.FieldsFunc(text, func(r rune) bool { return r == ' ' }), " ")
	for _, part := range parts {
		if !strings.Contains(squeezed, part) {
			t.Errorf("no %q in:\n%s", part, text)
		}
	}
}

func wantCode(t *testing.T, got, want int, stderr string) {
	t.Helper()
	if got != want {
		t.Errorf("exit code %d, want %d; errors: %s", got, want, stderr)
	}
}

// hangs blocks until the test ends.
func hangs(t *testing.T) program {
	return func(process) int {
		<-t.Context().Done()
		return 0
	}
}

// A command for one node runs in that node's daemon, with only the flags that dnsguard has.
func TestForwarding(t *testing.T) {
	for line, want := range map[string]string{
		"status --pod shop/cart -o json":                   "status --output=json",
		"top --node n2 --control /x --request-timeout=1m":  "top --control=/x --output=text",
		"top --node n2 --limit 3 --client-namespace shop":  "top --limit=3 --client-namespace=shop --output=text",
		"explain db --pod shop/cart --type AAAA":           "explain --client=shop/cart --type=AAAA -- db",
		"explain --node n2 --client-namespace shop -- -db": "explain --namespace=shop -- -db",
		"explain db --node n2 -n kube-system -o json":      "explain --output=json -- db",
		"flows --pod shop/proxy --stale":                   "flows --client=192.0.2.2 --stale=true",
		"flush --pod shop/cart":                            "flush -- .",
	} {
		t.Run(line, func(t *testing.T) {
			c := newCluster(t)
			c.addDaemon("n1", prints(0, "wrong node\n", ""))
			c.addDaemon("n2", prints(1, "a problem\n", ""))
			c.addPod("shop", "cart", "n2")
			proxy := c.addPod("shop", "proxy", "n2")
			proxy.Spec.HostNetwork, proxy.Status.PodIP = true, "192.0.2.2"
			code, out, errs := c.run(line)
			if code != cli.ExitFailure || out != "a problem\n" {
				t.Errorf("code %d, output %q, errors %q", code, out, errs)
			}
			if strings.Contains(line, "shop/proxy") {
				contains(t, errs, "pod shop/proxy uses the host network, so dnsguard cannot tell it from the other clients at 192.0.2.2")
			} else if errs != "" {
				t.Errorf("errors %q", errs)
			}
			if diff := cmp.Diff([]string{"kube-system/dnsguard-n2: dnsguard " + want}, c.commands()); diff != "" {
				t.Errorf("(-want +got):\n%s", diff)
			}
		})
	}
}

func TestForwardsWarning(t *testing.T) {
	const warning = "the list is partial\n"
	c := newCluster(t)
	c.addDaemon("n1", prints(0, "[]\n", warning))
	if code, out, errs := c.run("flows --node n1 -o json"); code != cli.ExitOK || out != "[]\n" || errs != warning {
		t.Errorf("code %d, output %q, errors %q", code, out, errs)
	}
}

// Exec works with current API servers, with those before 1.30, and through proxies that pass only
// WebSocket or only SPDY.
func TestProtocols(t *testing.T) {
	for _, protocol := range []string{"v5.channel.k8s.io", "v4.channel.k8s.io", "spdy"} {
		t.Run(protocol, func(t *testing.T) {
			c := newCluster(t)
			c.protocol = protocol
			c.addDaemon("n1", prints(1, "a problem\n", ""))
			if code, out, errs := c.run("status --node n1"); code != cli.ExitFailure || out != "a problem\n" || errs != "" {
				t.Errorf("code %d, output %q, errors %q", code, out, errs)
			}
		})
	}
}

// The WebSocket handshake uses SHA-1, on which Go's strict FIPS mode panics. The mode is fixed when
// a process starts, and the fake API server uses SHA-1 too, so only a child has it.
func TestStrictFIPSMode(t *testing.T) {
	const variable = "DNSGUARD_TEST_FIPS"
	if os.Getenv(variable) != "" {
		os.Exit(execute(t.Context(), os.Stdout, os.Stderr, flag.Args()))
	}
	c := newCluster(t)
	c.addDaemon("n1", prints(0, "all is well\n", ""))
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	args := append([]string{"-test.run=^" + t.Name() + "$", "--"}, c.args("status --node n1")...)
	child := exec.CommandContext(t.Context(), self, args...)
	child.Env = append(os.Environ(), variable+"=1", "GODEBUG=fips140=only")
	if out, err := child.CombinedOutput(); err != nil || !strings.HasPrefix(string(out), "all is well\n") {
		t.Errorf("error %v, output:\n%s", err, out)
	}
}

// Other pods with dnsguard's label are never asked, also in the context's namespace. Of two
// daemons on a node, the one that serves is.
func TestChoiceOfPods(t *testing.T) {
	c, right, wrong := newCluster(t), prints(0, fineStatus, ""), prints(1, degradedStatus, "")
	c.addLookalike("tenant", "a-impostor", "n1", wrong)
	c.addLookalike("kube-system", "a-client", "n1", wrong).Spec.HostNetwork = false
	c.addLookalike("kube-system", "a-debugger", "n1", wrong).Spec.Containers = []corev1.Container{{Name: "shell"}}
	c.addLookalike("kube-system", "a-unscheduled", "", wrong)
	c.addDaemon("n1", right)
	c.addLookalike("kube-system", "b-terminating", "n2", wrong).DeletionTimestamp = new(metav1.Now())
	c.addLookalike("kube-system", "b-pending", "n2", wrong).Status = corev1.PodStatus{Phase: corev1.PodPending}
	c.addDaemon("n2", right).Status.Conditions = nil
	c.addLookalike("kube-system", "c-unready", "n3", wrong).Status.Conditions = nil
	c.addLookalike("kube-system", "c-newer", "n3", wrong).CreationTimestamp = metav1.Now()
	c.addDaemon("n3", right).CreationTimestamp = metav1.NewTime(time.Now().Add(-time.Hour))

	code, out, errs := c.run("status --all")
	wantCode(t, code, cli.ExitOK, errs)
	contains(t, out, "DNS is fine on 3 of 3 nodes.\n")
	var want []string
	for _, node := range []string{"n1", "n2", "n3"} {
		want = append(want, "kube-system/dnsguard-"+node+": dnsguard status --output=json")
	}
	if diff := cmp.Diff(want, c.commands()); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}

	_, out, _ = c.run("status --all -n tenant")
	contains(t, out, "DNS has problems on 1 of 1 node.")
}

func TestBadInput(t *testing.T) {
	t.Setenv("KUBECONFIG", writeFile(t, "empty", ""))
	noPlugin := writeFile(t, "exec", `{current-context: c, contexts: [{name: c, context: {cluster: c, user: u}}],
users: [{name: u, user: {exec: {apiVersion: client.authentication.k8s.io/v1, command: no-such-login, interactiveMode: Never}}}],
clusters: [{name: c, cluster: {server: "https://127.0.0.1:1"}}]}`)
	t.Chdir(filepath.Dir(noPlugin)) // the lines are split at spaces, which TMPDIR may contain
	for name, tt := range map[string]struct {
		line, forbidden string
		daemon          program
		code            int
		want            string
	}{
		"no kubeconfig":       {line: "status --all --kubeconfig=", code: 3, want: "no kubeconfig with a current context was found: set --kubeconfig"},
		"migrate without one": {line: "migrate --kubeconfig=", code: 1, want: "set --kubeconfig"},
		"missing kubeconfig":  {line: "top --all --kubeconfig=/nonexistent", code: 3, want: "check --kubeconfig"},
		"unknown context":     {line: "top --all --context=x", code: 3, want: `"x" does not exist; check --kubeconfig, $KUBECONFIG and --context`},
		"no API server":       {line: "top --all --server=https://127.0.0.1:1", code: 3, want: "cannot reach the API server https://127.0.0.1:1"},
		"no login plugin":     {line: "top --all --kubeconfig=" + filepath.Base(noPlugin), code: 3, want: "no-such-login not found; check --context, and that kubectl works"},
		"expired token":       {line: "top --all --token=old", code: 3, want: "log in to the cluster again"},
		"may not list pods":   {line: "status --all", forbidden: "pods", code: 3, want: `resource "pods"; ask a cluster administrator`},
		"may not get the pod": {line: "log --pod shop/cart", forbidden: "pods", code: 3, want: `resource "pods"; ask a cluster administrator`},
		"may not exec":        {line: "status --node n1", forbidden: "pods/exec", code: 3, want: "get and create on pods/exec in namespace kube-system"},
		"nor status --all":    {line: "status --all", forbidden: "pods/exec", code: 3, want: "get and create on pods/exec"},
		"nor top --all":       {line: "top --all", forbidden: "pods/exec", code: 3, want: "get and create on pods/exec"},
		"nor flush --all":     {line: "flush --all", forbidden: "pods/exec", code: 3, want: "get and create on pods/exec"},
		"nor log --all":       {line: "log --all", forbidden: "pods/exec", code: 3, want: "get and create on pods/exec"},
		"missing pod":         {line: "flows --pod shop/x", code: 3, want: "pod shop/x does not exist: see kubectl -n shop get pods"},
		"unscheduled pod":     {line: "flows --pod shop/pending", code: 3, want: "not scheduled: see kubectl -n shop describe pod pending"},
		"node without daemon": {line: "flows --pod shop/cart", code: 3, want: "node n3 has no dnsguard pod in namespace kube-system: kubectl dnsguard status --all"},
		"not installed":       {line: "status --all -n shop", code: 3, want: "namespace shop has no dnsguard pod: install dnsguard, or use -n"},
		"rejected pods":       {line: "status -n restricted", code: 3, want: "as by Pod Security; see kubectl -n restricted describe daemonset dnsguard"},
		"unreachable node":    {line: "status --node n1", code: 3, want: "no route to host; check the node"},
		"lost connection":     {line: "flush --node n1", daemon: prints(disconnect, "", ""), code: 3, want: "try again"},
		"lost log":            {line: "log --node n1", daemon: prints(disconnect, "", ""), code: 3, want: "run this again"},
		"daemon is down":      {line: "status --node n1", daemon: prints(3, "", "cannot reach dnsguard"), code: 3, want: "see kubectl -n kube-system logs dnsguard-n1"},
		"killed":              {line: "status --node n1", daemon: prints(137, "", ""), code: 3, want: "exit code 137: see kubectl -n kube-system describe pod dnsguard-n1"},
		"daemon's error":      {line: "flows --node n1", daemon: prints(1, "", "dnsguard flows: the guard is off\nmore\n"), code: 1, want: "kubectl dnsguard flows: node n1: the guard is off\n"},
		"endless output":      {line: "flows --node n1", daemon: prints(0, strings.Repeat("x", 17<<20), ""), code: 3, want: "exceeds 16 MiB"},
		"unreadable log":      {line: "log --node n1", daemon: prints(0, "text\n", ""), code: 3, want: "use the plugin of the same release"},
		"limit of 0":          {line: "top --all --limit 0", code: 2, want: "must be a number of rows, 1 or more"},
		"invalid namespace":   {line: "top --all --client-namespace shop/cart", code: 2, want: "must be the name of one namespace"},
		"empty namespace":     {line: "top --all --client-namespace=", code: 2, want: "must be the name of one namespace"},
		"too many logs":       {line: "log --all --max-log-requests=1", code: 1, want: "pass --max-log-requests=2"},
	} {
		t.Run(name, func(t *testing.T) {
			c := newCluster(t)
			c.forbidden = tt.forbidden
			c.addDaemon("n1", tt.daemon)
			c.addDaemon("n2", tt.daemon)
			c.addPod("shop", "cart", "n3")
			c.addPod("shop", "pending", "")
			code, out, errs := c.run(tt.line)
			if code != tt.code || out != "" || strings.Count(errs, "\n") != 1 || !strings.Contains(errs, tt.want) {
				t.Errorf("code %d, output %.100q, errors %q; want code %d and one line with %q", code, out, errs, tt.code, tt.want)
			}
		})
	}
}

// No kind of failure hides another node, or counts as healthy.
func TestStatusAll(t *testing.T) {
	c := newCluster(t)
	c.addDaemon("fine", prints(0, fineStatus, ""))
	c.addDaemon("unreachable", nil)
	c.addDaemon("crashing", nil).Status.ContainerStatuses[0].State.Waiting = &corev1.ContainerStateWaiting{Reason: "CrashLoopBackOff"}
	c.addDaemon("garbled", prints(0, "[]", ""))
	c.addDaemon("empty", prints(0, "{}", ""))
	c.addNode("off", map[string]string{"dnsguard.io/off": "true"})
	c.addNode("win", map[string]string{"kubernetes.io/os": "windows"})
	code, out, errs := c.run("status --all")
	wantCode(t, code, cli.ExitNoDaemon, errs)
	contains(t, out, "DNS is fine on 1 of 5 nodes. 4 could not be queried. dnsguard is absent from 2 other nodes.\n",
		"\nfine fine 1 fine: all is well\n",
		"\nunknown - 4 crashing, empty, garbled, unreachable\nabsent - 2 off, win\nserving v1 1 fine\n",
		"\nnode unreachable: exec in pod dnsguard-unreachable: ",
		"\nnode crashing: dnsguard is not running (CrashLoopBackOff): see kubectl -n kube-system describe pod dnsguard-crashing\n",
		"\nnode garbled: cannot read", "\nnode empty: dnsguard's output has no diagnosis",
		"\nnode off: no dnsguard pod: the node has the label dnsguard.io/off\n", "\nnode win: no dnsguard pod: the node runs windows\n")
}

// Among 5,000 nodes and 313 DNS pods, one broken node leads the output, which fits a screen.
func TestStatusOfLargeCluster(t *testing.T) {
	c := newCluster(t)
	c.pageSize = 500
	c.withoutTLS()
	for i := range 5000 {
		s := &status.Status{State: "observing", Version: "v1", Service: &status.DNSPod{Probes: 5, Answers: 5}, Unprobed: 305}
		for j := range 8 {
			s.DNSPods = append(s.DNSPods, status.DNSPod{Name: fmt.Sprint("dns-", (8*i+j)%313), Probes: 5, Answers: 5, Answered: true})
		}
		if i%10 == 0 {
			s.State = "serving"
		}
		if i%200 == 0 {
			s.Workloads = []status.Workload{{Namespace: "shop", Name: "cart", Queries: 90, Errors: 9, FailedNames: []string{"typo.example"}}}
		}
		switch i {
		case 4800:
			s.Misrouted = []string{"kube-system/dns-old"}
		case 4999:
			s.DNSPods[0].Answers = 0
		}
		s.Diagnose()
		c.addDaemon(fmt.Sprintf("n%04d", i), printsJSON(t, s))
	}
	c.programs["dnsguard-n0007"] = nil
	code, out, errs := c.run("status --all --request-timeout=1m")
	t.Log(out)
	wantCode(t, code, cli.ExitFailure, errs)
	contains(t, out, "DNS has problems on 26 of 5000 nodes. 1 could not be queried.\n",
		"EXAMPLES\ndegraded dns-pods-unreachable 1 n4999: This node cannot reach DNS pod",
		"\ndegraded stale-rules 1 n4800: New flows go to a removed endpoint (dns-old)",
		"kube-proxy\ndegraded workload-errors 25 n0000: shop/cart cannot resolve typo.example", "(also n0200, n0400 and 22 more)\n",
		"On node n4999, probes of DNS pod dns-241 get no response, but they do on 127 other nodes",
		"\nobserving v1 4499 ", "\nserving v1 500 ", "\nnode n0007: ")
	if lines := strings.Count(out, "\n"); lines > 24 || errs != "" {
		t.Errorf("%d lines; errors %q", lines, errs)
	}
}

// runWithHungNode runs a command line that meets exactly one hung node, and returns the
// --request-timeout that it used. That limit also applies to the API server and the healthy nodes,
// so it is doubled until this host is fast enough for them.
func (c *cluster) runWithHungNode(line string) (timeout time.Duration, code int, out, errs string) {
	c.t.Helper()
	for timeout = 500 * time.Millisecond; ; timeout *= 2 {
		code, out, errs = c.run(fmt.Sprint(line, " --request-timeout=", timeout))
		oneNode := strings.Count(out+errs, "no response within") == 1
		apiTimedOut := strings.Contains(errs, "deadline exceeded") || strings.Contains(errs, "Client.Timeout")
		if (oneNode && !apiTimedOut) || timeout > 30*time.Second {
			return timeout, code, out, errs
		}
	}
}

func TestStatusAllJSON(t *testing.T) {
	c := newCluster(t)
	c.forbidden = "nodes"
	c.addDaemon("n1", prints(0, fineStatus, ""))
	c.addDaemon("n2", hangs(t))
	c.addDaemon("n3", prints(1, degradedStatus, ""))
	c.addNode("n4", nil)
	timeout, code, out, errs := c.runWithHungNode("status --all -o json")
	wantCode(t, code, cli.ExitFailure, errs)
	contains(t, errs, "warning: nodes without dnsguard are not shown", `resource "nodes"`)
	contains(t, out, fmt.Sprintf("no response within %v: check the node", timeout))
	type row struct{ Node, State, Severity string }
	var got struct{ Nodes []row }
	if err := json.Unmarshal([]byte(out), &got); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff([]row{{"n3", "serving", "degraded"}, {"n2", "unknown", ""}, {"n1", "serving", "fine"}}, got.Nodes); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

// During an upgrade, commands work and one line names the other version.
func TestOtherVersion(t *testing.T) {
	c := newCluster(t)
	newer := prints(0, `{"newField": 1, `+fineStatus[1:], "")
	c.addDaemon("n1", prints(0, fineStatus, ""))
	unreachable := c.addDaemon("n2", nil)
	unreachable.Status.Conditions, unreachable.Status.ContainerStatuses[0].ImageID = nil, "v9"
	c.addDaemon("n3", newer).Status.ContainerStatuses[0].ImageID = "v9"
	for line, nodes := range map[string]string{"status --all": "nodes n2, n3", "status --node n3": "node n3"} {
		_, out, errs := c.run(line + " --request-timeout=1m")
		contains(t, out, "all is well")
		contains(t, errs, "dnsguard is v9 on "+nodes+", but this plugin is "+version, "use the plugin of the same release")
		if strings.Count(errs, "\n") != 1 {
			t.Errorf("%s: want one line: %s", line, errs)
		}
	}
}

func TestTopAll(t *testing.T) {
	c := newCluster(t)
	const nodes = maxExecs + 10
	var running, peak atomic.Int32
	full := make(chan struct{})
	release := sync.OnceFunc(func() { time.AfterFunc(200*time.Millisecond, func() { close(full) }) }) // time for an excess to show
	for i := range nodes {
		c.addDaemon(fmt.Sprint("n", i), func(p process) int {
			if n := running.Add(1); n == maxExecs {
				release()
			} else if n > maxExecs {
				peak.Store(n)
			}
			<-full
			running.Add(-1)
			fmt.Fprintf(p.stdout, `[{"namespace": "shop", "workload": "cart", "queries": 2}, {"workload": "w%d", "queries": 1}]`, i)
			return 0
		})
	}
	c.addDaemon("unreachable", nil)
	code, out, errs := c.run("top --all -o json --request-timeout=1m")
	wantCode(t, code, cli.ExitNoDaemon, errs)
	contains(t, errs, "node unreachable: ")
	var rows []status.Workload
	if err := json.Unmarshal([]byte(out), &rows); err != nil || len(rows) != nodes+1 || rows[0].ID() != "shop/cart" || rows[0].Queries != 2*nodes {
		t.Errorf("%d rows, %v: %.300s", len(rows), err, out)
	}
	if peak.Load() > 0 {
		t.Errorf("%d commands ran at once", peak.Load())
	}
}

// Rows are selected from the sum: shop/cart leads it, although it is last on each node.
func TestTopSelection(t *testing.T) {
	c := newCluster(t)
	for _, node := range []string{"a", "b"} {
		var rows []status.Workload
		for i := range 15 {
			rows = append(rows, status.Workload{Namespace: node, Name: fmt.Sprint("w", i), Queries: 3})
		}
		c.addDaemon(node, printsJSON(t, append(rows, status.Workload{Namespace: "shop", Name: "cart", Queries: 2})))
	}
	for flags, want := range map[string]struct {
		rows int
		text string
	}{
		"":                                {20, "\n(11 more; --limit 31 shows all)\n"},
		"--limit 1":                       {1, "\nshop/cart 4 "},
		"--client-namespace b --limit 14": {14, "\n(1 more; --limit 15 shows all)\n"},
		"--client-namespace c":            {0, "No queries from namespace c were observed"},
		"--client-namespace c -o json":    {0, "[]\n"},
		"-o json":                         {31, `"cart"`},
		"-o json --limit 1":               {1, `"cart"`},
	} {
		code, out, errs := c.run("top --all " + flags)
		wantCode(t, code, cli.ExitOK, errs)
		contains(t, out, want.text)
		if rows := strings.Count(out, "/") + strings.Count(out, `"workload"`); rows != want.rows {
			t.Errorf("%q: %d rows, want %d", flags, rows, want.rows)
		}
	}
	if ran := slices.Compact(c.commands()); len(ran) != 2 || !strings.HasSuffix(ran[0], "dnsguard top --output=json") {
		t.Errorf("the nodes were asked to select: %q", ran)
	}
}

func TestFlushAll(t *testing.T) {
	c := newCluster(t)
	c.addDaemon("n1", prints(0, "cache entries removed: 1\n", ""))
	for i := range 2 * maxErrorLines {
		c.addDaemon(fmt.Sprint("unreachable", i), nil)
	}
	code, out, errs := c.run("flush example.com --all")
	wantCode(t, code, cli.ExitNoDaemon, errs)
	contains(t, out, `flushed "example.com" on 1 of 21 nodes`)
	contains(t, errs, "node unreachable0: ", "and 5 more also failed")
	if diff := cmp.Diff([]string{"kube-system/dnsguard-n1: dnsguard flush -- example.com"}, c.commands()); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

// log --all prints whole lines of all nodes while they run. An interrupt closes their input.
func TestLogAll(t *testing.T) {
	c := newCluster(t)
	var remote sync.WaitGroup
	for _, node := range []string{"n1", "n2"} {
		remote.Add(1)
		c.addDaemon(node, func(p process) int {
			defer remote.Done()
			io.WriteString(p.stdout, `{"pod": "shop/cart", "missed": 7, `)
			io.WriteString(p.stdout, `"name": "from-`+node+`\nforged"}`+"\n")
			io.Copy(io.Discard, p.stdin)
			return 0
		})
	}
	c.addDaemon("n3", nil)
	ctx, interrupt := context.WithTimeout(t.Context(), time.Minute)
	defer interrupt()
	r, w := io.Pipe()
	code := make(chan int, 1)
	go func() {
		code <- execute(ctx, w, w, c.args("log --all --failed"))
		w.Close()
	}()
	var lines []string
	for s := bufio.NewScanner(r); s.Scan(); {
		if lines = append(lines, s.Text()); len(lines) == 5 {
			interrupt()
		}
	}
	wantCode(t, <-code, cli.ExitOK, "")
	remote.Wait()
	if slices.Sort(lines); len(lines) != 5 {
		t.Fatalf("want 5 lines: %q", lines)
	}
	contains(t, lines[0], "n1 ", "shop/cart", "from-n1 forged")
	contains(t, lines[1], "n2 ", "from-n2")
	contains(t, lines[2], "node n1: 7 responses skipped")
	contains(t, lines[4], "node n3: exec in pod dnsguard-n3")
	contains(t, c.commands()[0], "dnsguard log --failed=true --output=json --watch-stdin")
}

// An empty log must not hide that its node does not respond.
func TestLogOfStalledNode(t *testing.T) {
	c := newCluster(t)
	c.stalled = c.addDaemon("n1", hangs(t)).Name
	timeout, code, _, errs := c.runWithHungNode("log --node n1 --failed")
	wantCode(t, code, cli.ExitNoDaemon, errs)
	contains(t, errs, fmt.Sprint("node n1: no response within ", timeout))
}

func TestControlCharacters(t *testing.T) {
	const text, inJSON = "a\x1b[2J\r\u009b\u202e\xffz", `a\u001b[2J\u009b\u202ez`
	for line, daemon := range map[string]program{
		"status --node n1":      prints(0, text, ""),
		"flows --node n1":       prints(1, "", text),
		"flush --node n1":       prints(0, "done", text),
		"status --all":          prints(0, `{"diagnosis": "`+inJSON+`"}`, ""),
		"top --all":             prints(0, `[{"workload": "`+inJSON+`"}]`, ""),
		"log --all":             prints(0, `{"name": "`+inJSON+`"}`, ""),
		"log --node n1 -o json": prints(0, `{"name": "`+inJSON+`"}`, ""),
	} {
		c := newCluster(t)
		c.addDaemon("n1", daemon)
		_, out, errs := c.run(line)
		if got := out + errs; !strings.Contains(got, "[2J") || strings.ContainsAny(got, "\x1b\r\u009b\u202e") {
			t.Errorf("%s printed %q", line, got)
		}
	}
}

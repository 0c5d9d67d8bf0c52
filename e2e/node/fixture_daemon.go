//go:build linux

package node

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"
	"go.yaml.in/yaml/v3"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/internal/admin"
	"github.com/dnsguard/dnsguard/internal/admin/metrics"
	"github.com/dnsguard/dnsguard/resolver"
)

// configuration returns a daemon's configuration file. Each setting is a line of YAML. They are
// merged into the fixture's defaults in order: mappings key by key, while other values replace the
// earlier one.
func (n *node) configuration(name string, settings ...string) []byte {
	n.t.Helper()
	defaults := []string{
		fmt.Sprintf("listen: [%v, 127.0.0.1]", listen4.Addr()),
		"control: " + n.controlSocket(name),
		`http: ""`,
		fmt.Sprintf("kubernetes: {kubeconfig: %s, nodeName: %s}", n.kubeconfig(), testbed.NodeName),
		fmt.Sprintf("intercept: {mode: none, heartbeatTimeout: %v}", heartbeatTimeout),
		"log: {level: debug, format: text}",
	}
	config := map[string]any{}
	for _, setting := range slices.Concat(defaults, settings) {
		var overrides map[string]any
		must(n.t, yaml.Unmarshal([]byte(setting), &overrides))
		merge(config, overrides)
	}
	text, err := yaml.Marshal(config)
	must(n.t, err)
	return text
}

func merge(dst, src map[string]any) {
	for key, value := range src {
		dstMap, _ := dst[key].(map[string]any)
		srcMap, _ := value.(map[string]any)
		if dstMap != nil && srcMap != nil {
			merge(dstMap, srcMap)
		} else {
			dst[key] = value
		}
	}
}

func (n *node) controlSocket(name string) string { return filepath.Join(n.dir, name+".sock") }

// daemon is a dnsguard process on the node.
type daemon struct {
	n             *node
	t             *testing.T
	proc          *testbed.Process
	log           *logBuffer
	config        string
	controlSocket string
}

// launch starts "dnsguard run". Daemons that run at the same time need different names.
func (n *node) launch(name string, more ...string) *daemon {
	n.t.Helper()
	d := &daemon{
		n:             n,
		t:             n.t,
		log:           new(logBuffer),
		config:        filepath.Join(n.dir, name+".yaml"),
		controlSocket: n.controlSocket(name),
	}
	must(n.t, os.WriteFile(d.config, n.configuration(name, more...), 0o644))
	d.proc = n.program(d.log, "run", "--config", d.config)
	n.t.Cleanup(func() {
		if n.t.Failed() {
			n.t.Logf("log of %s:\n%s", name, d.log)
		}
	})
	return d
}

// start launches a daemon and waits until it is ready.
func (n *node) start(name string, more ...string) *daemon {
	n.t.Helper()
	d := n.launch(name, more...)
	d.awaitReady()
	return d
}

// program starts dnsguard on the node.
func (n *node) program(out *logBuffer, args ...string) *testbed.Process {
	n.t.Helper()
	env := slices.Concat(os.Environ(), testbed.RuntimeEnv(), n.env)
	if !n.noServiceEnv {
		env = append(env, "KUBE_DNS_SERVICE_HOST="+clusterIP4.Addr().String())
	}
	files := map[string][]byte{}
	if n.corefile != "" {
		files["etc/coredns/Corefile"] = []byte(n.corefile)
	} else if _, err := os.Stat("/etc/coredns"); err == nil {
		files["etc/coredns/.empty"] = nil // hides the files of a CoreDNS that the host runs
	}
	if n.resolvConf != "" {
		files["etc/resolv.conf"] = []byte(n.resolvConf)
	}
	argv := slices.Concat(n.launcher, []string{n.exe}, args)
	p, err := n.Node.Start(testbed.Command{
		Path:   argv[0],
		Args:   argv[1:],
		Env:    env,
		Stdout: out,
		Stderr: out,
		Files:  files,
	})
	if err != nil {
		n.t.Fatal(err)
	}
	return p
}

// command runs a dnsguard command on the node and returns its exit code and combined
// output.
func (n *node) command(args ...string) (code int, out string) {
	n.t.Helper()
	var l logBuffer
	p := n.program(&l, args...)
	select {
	case <-p.Done():
	case <-time.After(eventually):
		_ = p.Signal(syscall.SIGKILL)
		n.t.Errorf("dnsguard %v did not exit: %s", args, &l)
	}
	var exit interface{ ExitCode() int }
	if errors.As(p.Err(), &exit) {
		code = exit.ExitCode()
	}
	return code, l.String()
}

// get requests a path over the control socket and returns the body, or the text of the
// error.
func (d *daemon) get(path string) string {
	ctx, cancel := context.WithTimeout(context.Background(), eventually)
	defer cancel()
	body, err := admin.Get(ctx, d.controlSocket, path)
	if err != nil {
		return err.Error()
	}
	return body
}

// awaitReady waits until /readyz succeeds.
func (d *daemon) awaitReady() {
	d.t.Helper()
	last := ""
	defer func() {
		if d.t.Failed() {
			d.t.Logf("last response from /readyz: %q", last)
		}
	}()
	// On an emulated kernel the eBPF verifier alone takes about 10 s. It shares one CPU with these
	// requests, so they may use only about a tenth of the time.
	var pause time.Duration
	awaitWithin(d.t, 3*eventually, "ready", func() bool {
		time.Sleep(pause)
		start := time.Now()
		last = d.get("/readyz")
		pause = min(9*time.Since(start), time.Second)
		return strings.HasPrefix(last, "ok")
	})
}

// awaitLog waits for a log line that contains all texts.
func (d *daemon) awaitLog(texts ...string) string {
	d.t.Helper()
	var line string
	await(d.t, fmt.Sprintf("a log line with %q", texts), func() bool {
		line = d.logged(texts...)
		return line != ""
	})
	return line
}

// logged returns the first log line that contains all texts, or "".
func (d *daemon) logged(texts ...string) string {
	for line := range strings.Lines(d.log.String()) {
		if containsAll(line, texts) {
			return line
		}
	}
	return ""
}

func containsAll(s string, texts []string) bool {
	for _, text := range texts {
		if !strings.Contains(s, text) {
			return false
		}
	}
	return true
}

// metric returns the sum of a metric's series whose label sets contain all given texts. It is 0
// while the daemon does not respond. A name that the daemon never exports fails the test.
func (d *daemon) metric(name string, labels ...string) float64 {
	if !metrics.Exists(name) {
		d.t.Helper()
		d.t.Errorf("there is no metric %s", name)
	}
	sum := 0.0
	for line := range strings.Lines(d.get("/metrics")) {
		series, value, ok := strings.Cut(strings.TrimSpace(line), " ")
		seriesName, labelSet, _ := strings.Cut(series, "{")
		if !ok || seriesName != name || !containsAll(labelSet, labels) {
			continue
		}
		if v, err := strconv.ParseFloat(value, 64); err == nil {
			sum += v
		}
	}
	return sum
}

func (d *daemon) signal(s syscall.Signal) {
	d.t.Helper()
	if err := d.proc.Signal(s); err != nil {
		d.t.Fatal(err)
	}
}

// kill sends SIGKILL and waits for the process to exit.
func (d *daemon) kill() {
	d.t.Helper()
	d.signal(syscall.SIGKILL)
	<-d.proc.Done()
}

// wait waits for the process to exit and returns its error.
func (d *daemon) wait() error {
	d.t.Helper()
	select {
	case <-d.proc.Done():
	case <-time.After(eventually):
		d.kill()
		d.t.Fatal("dnsguard did not exit")
	}
	return d.proc.Err()
}

// exited waits for the process to exit and expects status 0.
func (d *daemon) exited() {
	d.t.Helper()
	if err := d.wait(); err != nil {
		d.t.Errorf("dnsguard exited: %v", err)
	}
}

// stop sends SIGTERM and expects a clean exit.
func (d *daemon) stop() {
	d.t.Helper()
	d.signal(syscall.SIGTERM)
	d.exited()
}

// logBuffer collects the output of a process.
type logBuffer = testbed.LogBuffer

// intercepting returns the settings that make dnsguard intercept the ClusterIP.
func intercepting(n *node) []string {
	addrs := linkLocal4.Addr().String()
	if n.IPv6 {
		addrs += fmt.Sprintf(", %q", linkLocal6.Addr())
	}
	return []string{"intercept: {mode: cluster-ip}", "listen: [" + addrs + "]"}
}

// startCache starts an intercepting daemon, which must exit cleanly when the test ends.
func (n *node) startCache(settings ...string) *daemon {
	n.t.Helper()
	d := n.start("a", append(intercepting(n), settings...)...)
	n.t.Cleanup(d.stop)
	return d
}

// startIf is startCache for the subtests of withControl. It returns nil on the control.
func (n *node) startIf(guarded bool, settings ...string) *daemon {
	n.t.Helper()
	if !guarded {
		return nil
	}
	return n.startCache(settings...)
}

const (
	// noAccessCheck keeps a pod's first queries from being bypassed while a slow host delays its
	// probe.
	noAccessCheck = "intercept: {access: {check: false}}"
	// shortHeartbeat is for gate tests that wait for the heartbeat to expire.
	shortHeartbeat = "intercept: {heartbeatTimeout: 5s}"
)

const (
	shortLease = 2 * time.Second
	// idleTime is long enough for a short lease and one renewal to expire.
	idleTime = 2 * shortLease
)

// withShortLease returns the settings of intercepting with shortLease, followed by more.
func withShortLease(n *node, more ...string) []string {
	settings := append(intercepting(n), fmt.Sprintf("intercept: {mode: cluster-ip, access: {lease: %v}}", shortLease))
	return append(settings, more...)
}

// guardOnly returns the settings that run the guard without interception. Unlike the chart's
// preset, they keep a listener, on loopback.
func guardOnly() []string {
	return []string{"intercept: {mode: none}", "listen: [127.0.0.1]"}
}

// linkLocalOnly is the configuration that needs no eBPF.
const linkLocalOnly = "intercept: {mode: link-local, access: {check: false}}"

const observeMode = "intercept: {mode: observe}"

const (
	httpPort = `http: ":9453"`
	// moveTimeout is how long a client waits while its node changes release.
	moveTimeout = 3 * time.Second
)

// launchRelease starts the daemon of a release.
func (n *node) launchRelease(release string, more ...string) *daemon {
	n.t.Helper()
	n.env = []string{"RELEASE_NAME=" + release}
	return n.launch(release, slices.Concat(intercepting(n), more)...)
}

// kubeletProbe probes a release's pod as kubelet does. The status is 0 if there is no response.
func (n *node) kubeletProbe(release, path string) (status int, body string) {
	n.t.Helper()
	req, err := http.NewRequestWithContext(n.t.Context(), http.MethodGet, "http://127.0.0.1:9453"+path, http.NoBody)
	must(n.t, err)
	req.Header.Set(admin.ReleaseHeader, release)
	resp, err := (&http.Transport{DialContext: n.Node.Dial, DisableKeepAlives: true}).RoundTrip(req)
	if err != nil {
		return 0, err.Error()
	}
	defer resp.Body.Close()
	text, _ := io.ReadAll(resp.Body)
	return resp.StatusCode, string(text)
}

func (n *node) awaitReadyPod(release string) {
	n.t.Helper()
	awaitWithin(n.t, 3*eventually, release+" to pass its readiness probe", func() bool {
		status, _ := n.kubeletProbe(release, "/readyz")
		return status == http.StatusOK
	})
}

// awaitWarning waits until /readyz contains text.
func (d *daemon) awaitWarning(text string) {
	d.t.Helper()
	await(d.t, "a warning with "+text, func() bool { return strings.Contains(d.get("/readyz"), text) })
}

// expectReady fails the test unless /readyz succeeds, with or without warnings.
func (d *daemon) expectReady() {
	d.t.Helper()
	if body := d.get("/readyz"); !strings.HasPrefix(body, "ok") {
		d.t.Fatalf("/readyz: %s", body)
	}
}

// awaitKernelHit repeats a query until the kernel answers it.
func (d *daemon) awaitKernelHit(query func()) {
	d.t.Helper()
	hits := func() float64 { return d.metric("dnsguard_responses_total", `source="kernel"`) }
	before := hits()
	await(d.t, "a kernel hit", func() bool {
		query()
		query() // a headless Service's answer can expire while the metrics are read
		return hits() > before
	})
}

// prime repeats lookups until dnsguard has answered all of their UDP queries itself, so that their
// answers are cached. On a control, where d is nil, it calls lookups once.
func (d *daemon) prime(lookups func()) {
	if d == nil {
		lookups()
		return
	}
	d.t.Helper()
	await(d.t, "lookups that are not bypassed", func() bool {
		before := d.metric("dnsguard_intercept_bypassed_total")
		lookups()
		return d.metric("dnsguard_intercept_bypassed_total") == before
	})
}

// awaitState has the node's client pod send misses until interception is in a state such as
// "outage".
func (d *daemon) awaitState(state string) {
	d.t.Helper()
	await(d.t, "the state "+state, func() bool {
		for _, f := range d.n.families() {
			name := fmt.Sprint("n", rand.Uint32(), ".uncached.example.com.")
			d.n.tryQuery(d.n.pod, "udp", f.clusterIP, name, dns.TypeA, 200*time.Millisecond)
		}
		return d.metric("dnsguard_intercept_state_info", strconv.Quote(state)) == 1
	})
}

// awaitDenied has a pod send queries until dnsguard bypasses them because of a policy. No other
// denied pod may send any meanwhile.
func (d *daemon) awaitDenied(pod *testbed.Pod, server netip.AddrPort) {
	d.t.Helper()
	denied := func() float64 { return d.metric("dnsguard_intercept_bypassed_total", `reason="denied"`) }
	before := denied()
	await(d.t, pod.Name+" to be denied", func() bool {
		d.n.tryQuery(pod, "udp", server, cachedName, dns.TypeA, 200*time.Millisecond)
		return denied() > before
	})
}

// cacheNXDomain repeats a query that must get NXDOMAIN until the kernel answers it.
func (d *daemon) cacheNXDomain(name string) {
	d.t.Helper()
	d.awaitKernelHit(func() {
		if got, _ := d.n.resolveA(clusterIP4, name); got != "NXDOMAIN" {
			d.t.Fatalf("%s = %s, want NXDOMAIN", name, got)
		}
	})
}

// pauses returns how often the watchdog has paused interception.
func (d *daemon) pauses() int { return strings.Count(d.log.String(), "did not keep up") }

// stall stops the daemon for a while.
func (d *daemon) stall(length time.Duration) {
	d.t.Helper()
	d.signal(syscall.SIGSTOP)
	time.Sleep(length)
	d.signal(syscall.SIGCONT)
}

// freeze stalls the daemon until it pauses. That takes two stalls in a row. A third would keep the
// daemon late for so long that its heartbeat expires, so each pair is followed by time to recover.
func (d *daemon) freeze() {
	d.t.Helper()
	const length = heartbeatTimeout * 4 / 10
	slow := func() bool { return strings.Contains(d.get("/readyz"), "daemon-slow") }
	await(d.t, "a pause", func() bool {
		// An idle watchdog can sleep through a stall, and an idle pod's lease would expire
		// meanwhile.
		d.n.tryQuery(d.n.pod, "udp", clusterIP4, "wake.uncached.example.com.", dns.TypeA, length)
		for range 2 {
			if slow() { // the request also gives the watchdog time to notice the first stall
				return true
			}
			d.stall(length)
		}
		time.Sleep(length) // the warning appears asynchronously
		return slow()
	})
}

// remountCorefile gives the daemon another Corefile and waits until it uses it. It works once.
func (d *daemon) remountCorefile(corefile string) {
	d.t.Helper()
	must(d.t, d.proc.MountCorefile(corefile))
	d.awaitLog("applied a change", "Corefile")
}

// awaitTotalOutage waits until dnsguard considers kube-dns down in each IP family and over each
// transport.
func (d *daemon) awaitTotalOutage() {
	d.t.Helper()
	d.awaitState("outage")
	await(d.t, "all paths to be down", func() bool {
		up := func(server netip.AddrPort) bool { return d.metric("dnsguard_upstream_up", server.Addr().String()) > 0 }
		return !up(clusterIP4) && !up(clusterIP6)
	})
	time.Sleep(resolver.ReinjectAfter) // until the queries that awaitState has left pending are counted

	// A hung CoreDNS leaves the spare TCP connection open, and dnsguard uses that connection until
	// a query has stalled on it. This question gets a response either way.
	await(d.t, "the spare connection to fail", func() bool {
		return d.n.tryQuery(d.n.pod, "udp", clusterIP4, "_grpc_config.cluster.local.", dns.TypeTXT, answerTime) != nil
	})
}

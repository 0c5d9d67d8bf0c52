//go:build linux

package node

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/hostenv"
)

// libcs are the C libraries of container images.
var libcs = []testbed.Libc{testbed.Glibc, testbed.Musl}

// getaddrinfo resolves name in a new process with the search list of the pod, or
// of the namespace "default" on the host. options are added to resolv.conf. It returns
// the sorted addresses separated by spaces, or an error code such as "EAI_AGAIN".
// Calls may run concurrently with each other, but not with addPod.
func (n *node) getaddrinfo(
	libc testbed.Libc, from *testbed.Namespace, server netip.AddrPort, name string, options ...string,
) string {
	n.t.Helper()
	namespace := "default"
	for _, p := range n.cluster.pods {
		if p.pod.Namespace == from {
			namespace = cmp.Or(p.namespace, namespace)
		}
	}
	return n.getaddrinfoWith(testbed.ResolvConf(server.Addr(), namespace, options...), libc, from, name)
}

// getaddrinfoWith is like getaddrinfo, with the given resolv.conf.
func (n *node) getaddrinfoWith(resolvConf string, libc testbed.Libc, from *testbed.Namespace, name string) string {
	n.t.Helper()
	var out string
	stub, err := testbed.StartStub(from, testbed.Command{Path: libcProgram(n.t, libc)}, resolvConf)
	if err == nil {
		out, err = stub.Lookup(name)
		err = errors.Join(err, stub.Close())
	}
	if err != nil {
		n.t.Errorf("%s in %v: %v", libc, from, err)
	}
	result, _, _ := strings.Cut(out, "\n")
	return result
}

// resolvingPod is a pod with its search list.
type resolvingPod struct {
	*testbed.Pod
	namespace   string
	nodeDomains string // appended to the search list
}

func (p resolvingPod) resolvConf(server netip.AddrPort, options ...string) string {
	return strings.Replace(testbed.ResolvConf(server.Addr(), p.namespace, options...), "\n", " "+p.nodeDomains+"\n", 1)
}

// expectLookups resolves names with glibc over UDP and TCP, and with musl. want maps them to their
// results.
func (n *node) expectLookups(pod resolvingPod, server netip.AddrPort, want map[string]string) {
	n.t.Helper()
	for _, client := range []struct {
		libc    testbed.Libc
		options []string
	}{
		{testbed.Glibc, nil},
		{testbed.Glibc, []string{"use-vc"}},
		{testbed.Musl, nil},
	} {
		resolvConf := pod.resolvConf(server, client.options...)
		stub, err := testbed.StartStub(pod.Namespace, testbed.Command{Path: libcProgram(n.t, client.libc)}, resolvConf)
		must(n.t, err)
		for name, result := range want {
			out, err := stub.Lookup(name)
			must(n.t, err)
			if got, _, _ := strings.Cut(out, "\n"); got != result {
				n.t.Errorf("%v in %s: %s = %s, want %s", client, pod.Name, name, got, result)
			}
		}
		must(n.t, stub.Close())
	}
}

// lookUpAll resolves count names from n.pod at once, with glibc and musl in turn. format has a verb
// for the name's number. It returns how many results differ from want.
func (n *node) lookUpAll(format string, count int, want string) (wrong int) {
	var wg sync.WaitGroup
	results := make([]string, count)
	for i := range count {
		wg.Go(func() {
			results[i] = n.getaddrinfo(libcs[i%len(libcs)], n.pod.Namespace, clusterIP4, fmt.Sprintf(format, i))
		})
	}
	wg.Wait()
	for i, got := range results {
		if got != want {
			n.t.Logf("%s = %s, want %s", fmt.Sprintf(format, i), got, want)
			wrong++
		}
	}
	return wrong
}

// resolveAll looks up four names from each namespace: with glibc over UDP and TCP, and with musl.
func (n *node) resolveAll(when string, f family, from []*testbed.Namespace, options ...string) {
	n.t.Helper()
	names := map[string]string{
		"cart":                     "10.96.7.5",
		"db.pay":                   "10.96.7.6",
		"db.pay.svc.cluster.local": "10.96.7.6",
		"api.example.com":          "192.0.2.2",
	}
	var (
		wg              sync.WaitGroup
		mu              sync.Mutex
		resolved, total int
		slowest         time.Duration
	)
	lookup := func(libc testbed.Libc, ns *testbed.Namespace, options ...string) {
		for name, want := range names {
			start := time.Now()
			got := n.getaddrinfo(libc, ns, f.clusterIP, name, options...)
			mu.Lock()
			total++
			slowest = max(slowest, time.Since(start))
			if got == want {
				resolved++
			} else {
				n.t.Errorf("%s: %s %v in %v: %s = %s, want %s", when, libc, options, ns, name, got, want)
			}
			mu.Unlock()
		}
	}
	for _, ns := range from {
		wg.Go(func() { lookup(testbed.Glibc, ns, options...) })
		wg.Go(func() { lookup(testbed.Glibc, ns, append([]string{"use-vc"}, options...)...) })
		wg.Go(func() { lookup(testbed.Musl, ns, options...) })
	}
	wg.Wait()
	n.t.Logf("%s: %d of %d resolved, the slowest in %v", when, resolved, total, slowest.Round(time.Millisecond))
}

func libcClientNamed(t *testing.T, name string) libcClient {
	t.Helper()
	clients := libcClients(t)
	return clients[slices.IndexFunc(clients, func(c libcClient) bool { return c.name == name })]
}

// meshNameTable is what istiod would push: one Service and one ServiceEntry.
const meshNameTable = `{
  "cart.default.svc.cluster.local": {
    "ips": ["10.96.7.5"], "registry": "Kubernetes", "shortname": "cart", "namespace": "default"
  },
  "db.mesh.internal": {"ips": ["240.240.0.1"], "registry": "External"}
}`

// injectSidecar installs Istio's capture rules in n.pod and starts its DNS proxy.
func (n *node) injectSidecar(server netip.AddrPort, captureDNS bool) {
	n.t.Helper()
	if _, err := exec.LookPath("iptables-restore"); err != nil {
		hostenv.Missing(n.t, err)
	}
	log := new(logBuffer)
	start := func(args ...string) *testbed.Process {
		p, err := n.pod.Start(testbed.Command{
			Path:   tool(n.t, "e2e/sidecar"),
			Args:   args,
			Stdout: log,
			Stderr: log,
			Env: append(os.Environ(),
				fmt.Sprint("ISTIO_META_DNS_CAPTURE=", captureDNS),
				fmt.Sprint("ISTIO_DUAL_STACK=", n.IPv6),
			),
			Files: map[string][]byte{"etc/resolv.conf": []byte(testbed.ResolvConf(server.Addr(), "default"))},
		})
		must(n.t, err)
		return p
	}
	// The arguments of the istio-init container in the default injection template.
	rules := start("iptables", "-p", "15001", "-z", "15006", "-u", "1337", "-m", "REDIRECT",
		"-i", "*", "-x", "", "-b", "*", "-d", "15090,15021,15020")
	<-rules.Done()
	if rules.Err() != nil {
		n.t.Fatalf("istio-iptables: %v\n%s", rules.Err(), log)
	}
	if err := n.query(n.pod.Namespace, "tcp", server, cachedName); !errors.Is(err, testbed.ErrRefused) {
		n.t.Fatalf("TCP query before the sidecar started: %v, want it captured and refused\n%s", err, log)
	}

	ctx, cancel := context.WithTimeout(n.t.Context(), eventually)
	defer cancel()
	err := start("agent", meshNameTable).Await(ctx, func() error {
		udp := clientPath{n.pod.Namespace, "udp"}
		tcp := clientPath{n.pod.Namespace, "tcp"}
		return errors.Join(udp.query(server, cachedName, pollTimeout), tcp.query(server, cachedName, pollTimeout))
	})
	if err != nil {
		n.t.Fatalf("start the sidecar: %v\n%s", err, log)
	}
}

// goLookupEnv makes the test binary a client that looks names up with Go's own
// resolver.
const goLookupEnv = "DNSGUARD_TEST_GO_LOOKUP"

// goLookups implements the protocol of testbed.Stub with Go's resolver.
func goLookups(in io.Reader, out io.Writer) {
	for names := bufio.NewScanner(in); names.Scan(); {
		fmt.Fprintf(out, "%s\n.\n", goLookup(names.Text()))
	}
}

func goLookup(name string) string {
	found, err := (&net.Resolver{PreferGo: true}).LookupNetIP(context.Background(), "ip", name)
	var failure *net.DNSError
	switch {
	case errors.As(err, &failure) && failure.IsNotFound:
		return "no such host"
	case errors.As(err, &failure) && failure.IsTimeout:
		return "timeout"
	case errors.As(err, &failure) && failure.IsTemporary:
		return "temporary failure"
	case err != nil:
		return err.Error()
	}

	// The details give the order of the families by their address lengths, such as " 128 32".
	var families strings.Builder
	last := 0
	for _, a := range found {
		if bits := a.Unmap().BitLen(); bits != last {
			fmt.Fprint(&families, " ", bits)
			last = bits
		}
	}
	return addressLine(found) + "\n" + families.String()
}

// addressLine formats addresses as a sorted list without duplicates.
func addressLine(addrs []netip.Addr) string {
	var texts []string
	for _, a := range addrs {
		texts = append(texts, a.Unmap().String())
	}
	slices.Sort(texts)
	return strings.Join(slices.Compact(texts), " ")
}

// libcClient is a program that resolves names according to /etc/resolv.conf.
type libcClient struct {
	name string
	// command is a shell command that implements the protocol of testbed.Stub.
	command string
	args    []string // the command's positional parameters
	env     string
	// read, if set, converts the output to the format of the getaddrinfo client.
	read func(string) string
}

// libcClients compiles the clients.
func libcClients(t *testing.T) []libcClient {
	t.Helper()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	busybox, err := exec.LookPath("busybox")
	if err != nil {
		hostenv.Missing(t, fmt.Errorf("install the Debian package busybox: %w", err))
	}
	return []libcClient{
		{name: "glibc", command: "exec $1", args: []string{libcProgram(t, testbed.Glibc)}},
		{name: "musl", command: "exec $1", args: []string{libcProgram(t, testbed.Musl)}},
		{name: "c-ares", command: "exec $1", args: []string{compile(t, "gcc", "cares.c", "-lcares")}},
		{name: "go", command: "exec $1", args: []string{self}, env: goLookupEnv + "=1"},
		{
			name:    "busybox",
			command: "while read -r name; do $1 nslookup $name; echo .; done",
			args:    []string{busybox},
			read:    nslookupLine,
		},
	}
}

// compile builds a C file from testdata/libc and returns the binary's path.
func compile(t *testing.T, compiler, source string, flags ...string) string {
	t.Helper()
	if _, err := exec.LookPath(compiler); err != nil {
		hostenv.Missing(t, fmt.Errorf("install the Debian packages gcc, musl-tools: %w", err))
	}
	program := filepath.Join(t.TempDir(), strings.TrimSuffix(source, ".c"))
	path := filepath.Join("testdata", "libc", source)
	args := append([]string{"-O1", "-Wall", "-Wextra", "-o", program, path}, flags...)
	out, err := exec.CommandContext(t.Context(), compiler, args...).CombinedOutput()
	if err != nil {
		if strings.Contains(string(out), "ares.h") {
			hostenv.Missing(t, fmt.Errorf("install the Debian package libc-ares-dev: %w\n%s", err, out))
		}
		t.Fatalf("%s %v: %v\n%s", compiler, args, err, out)
	}
	return program
}

// nslookupLine reads the output of busybox nslookup.
func nslookupLine(out string) string {
	var found []netip.Addr
	var failures []string
	named := false
	for line := range strings.Lines(out) {
		line = strings.TrimSpace(line)
		key, value, _ := strings.Cut(line, ":")
		switch {
		case key == "Name":
			named = true // earlier addresses are the server's
		case named && strings.HasPrefix(key, "Address"):
			if a, err := netip.ParseAddr(strings.TrimSpace(value)); err == nil {
				found = append(found, a)
			}
		case strings.HasPrefix(line, "**"):
			failures = append(failures, strings.TrimLeft(line, "* "))
		}
	}
	if len(found) > 0 {
		return addressLine(found)
	}
	slices.Sort(failures)
	return strings.Join(slices.Compact(failures), "; ")
}

// libcProcess is a running libcClient.
type libcProcess struct {
	client libcClient
	stub   *testbed.Stub
}

// start starts the client in the pod.
func (c libcClient) start(pod *testbed.Pod, resolvConf string) (*libcProcess, error) {
	stub, err := testbed.StartStub(pod.Namespace, testbed.Command{
		Path: "/bin/sh",
		Args: append([]string{"-c", c.command, "sh"}, c.args...),
		Env:  append(os.Environ(), c.env),
	}, resolvConf)
	return &libcProcess{client: c, stub: stub}, err
}

// lookup resolves a name and returns the result in the format of the getaddrinfo client.
func (p *libcProcess) lookup(name string) (string, error) {
	out, err := p.stub.Lookup(name)
	if p.client.read != nil {
		out = p.client.read(out)
	}
	return out, err
}

func (p *libcProcess) stop() error { return p.stub.Close() }

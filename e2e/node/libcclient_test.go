//go:build linux && system

package node

import (
	"bufio"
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
	"testing"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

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
	families, last := "", 0
	for _, a := range found {
		if bits := a.Unmap().BitLen(); bits != last {
			families, last = fmt.Sprint(families, " ", bits), bits
		}
	}
	return addressLine(found) + "\n" + families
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
		testenv.Missing(t, fmt.Errorf("Debian package busybox: %w", err))
	}
	return []libcClient{
		{name: "glibc", command: "exec $1", args: []string{libcProgram(t, testbed.Glibc)}},
		{name: "musl", command: "exec $1", args: []string{libcProgram(t, testbed.Musl)}},
		{name: "c-ares", command: "exec $1", args: []string{compile(t, "gcc", "cares.c", "-lcares")}},
		{name: "go", command: "exec $1", args: []string{self}, env: goLookupEnv + "=1"},
		{name: "busybox", command: "while read -r name; do $1 nslookup $name; echo .; done", args: []string{busybox}, read: nslookupLine},
	}
}

// compile builds a C file from testdata/libc and returns the binary's path.
func compile(t *testing.T, compiler, source string, flags ...string) string {
	t.Helper()
	if _, err := exec.LookPath(compiler); err != nil {
		testenv.Missing(t, fmt.Errorf("Debian packages gcc, musl-tools: %w", err))
	}
	program := filepath.Join(t.TempDir(), strings.TrimSuffix(source, ".c"))
	args := append([]string{"-O1", "-Wall", "-Wextra", "-o", program, filepath.Join("testdata", "libc", source)}, flags...)
	out, err := exec.CommandContext(t.Context(), compiler, args...).CombinedOutput()
	if err != nil {
		if strings.Contains(string(out), "ares.h") {
			testenv.Missing(t, fmt.Errorf("Debian package libc-ares-dev: %w\n%s", err, out))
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
		Path: "/bin/sh", Args: append([]string{"-c", c.command, "sh"}, c.args...), Env: append(os.Environ(), c.env),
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

//go:build linux

package testbed

import (
	"bufio"
	"cmp"
	"context"
	_ "embed"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"
)

//go:embed testdata/lookup.c
var lookupSource string

// lookupTimeout exceeds the time after which any stub resolver gives up.
const lookupTimeout = time.Minute

// Libc names a C library.
type Libc string

// The C libraries that container images use.
const (
	Glibc Libc = "glibc"
	Musl  Libc = "musl"
)

// Compile builds a getaddrinfo client for [StartStub] into dir and returns its path.
// For each name the client prints the sorted addresses and a line of details, or an
// error such as EAI_AGAIN. The error wraps exec.ErrNotFound if the compiler is missing.
func (l Libc) Compile(ctx context.Context, dir string) (string, error) {
	program := filepath.Join(dir, string(l))
	compiler := "gcc"
	args := []string{"-O1", "-Wall", "-Wextra", "-o", program, "-xc", "-"}
	if l == Musl {
		compiler = "musl-gcc"
		args = append(args, "-static")
	}
	cmd := exec.CommandContext(ctx, compiler, args...)
	cmd.Stdin = strings.NewReader(lookupSource)
	if out, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("compile the %s client (Debian packages gcc, musl-tools): %w\n%s", l, err, out)
	}
	return program, nil
}

// ResolvConf returns the resolv.conf that kubelet writes for a pod in the given
// Kubernetes namespace, with additional options such as "timeout:1" or "use-vc".
func ResolvConf(server netip.Addr, namespace string, options ...string) string {
	return fmt.Sprintf("search %s.svc.cluster.local svc.cluster.local cluster.local\nnameserver %v\noptions %s\n",
		namespace, server, strings.Join(append([]string{"ndots:5"}, options...), " "))
}

// Stub is a process that resolves names with a real stub resolver, one at a time.
type Stub struct {
	// Timeout is how long Lookup waits before it kills the program. 0 means a minute.
	Timeout time.Duration

	process *Process
	in, out *os.File
	lines   *bufio.Scanner
}

// StartStub starts c in ns with the given /etc/resolv.conf. The program must read
// one name per line and print each result followed by a line with a single dot.
// The caller must close the Stub.
func StartStub(ns *Namespace, c Command, resolvConf string) (*Stub, error) {
	stdin, in, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer func() { _ = stdin.Close() }()
	out, stdout, err := os.Pipe()
	if err != nil {
		return nil, errors.Join(err, in.Close())
	}
	defer func() { _ = stdout.Close() }()

	c.Stdin = stdin
	c.Stdout = stdout
	c.Stderr = stdout
	c.Files = map[string][]byte{
		"etc/resolv.conf":   []byte(resolvConf),
		"etc/nsswitch.conf": []byte("hosts: files dns\n"),
		"etc/hosts":         []byte("127.0.0.1 localhost\n"),
	}
	p, err := ns.Start(c)
	if err != nil {
		return nil, errors.Join(err, in.Close(), out.Close())
	}
	return &Stub{process: p, in: in, out: out, lines: bufio.NewScanner(out)}, nil
}

// Lookup returns the program's output for name. An error means that the program
// failed, not the lookup.
func (s *Stub) Lookup(name string) (string, error) {
	_, err := fmt.Fprintln(s.in, name)
	deadline := time.Now().Add(cmp.Or(s.Timeout, lookupTimeout))
	err = errors.Join(err, s.out.SetReadDeadline(deadline))
	if err != nil {
		return "", fmt.Errorf("look up %s: %w", name, err)
	}

	var lines []string
	for s.lines.Scan() {
		if s.lines.Text() == "." {
			return strings.Join(lines, "\n"), nil
		}
		lines = append(lines, s.lines.Text())
	}
	s.process.Kill()
	return "", errors.Join(fmt.Errorf("look up %s: incomplete output %q", name, lines), s.lines.Err(), s.process.Err())
}

// Pid returns the process ID of the program.
func (s *Stub) Pid() int { return s.process.Pid() }

// Close closes the program's input and waits for it to exit.
func (s *Stub) Close() error {
	err := s.in.Close()
	<-s.process.Done()
	return errors.Join(err, s.process.Err(), s.out.Close())
}

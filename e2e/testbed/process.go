//go:build linux

package testbed

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// scratch is where a child's private tmpfs is mounted. It exists on every Linux system
// and hides no executables.
const scratch = "/run"

// outputWait bounds the wait for the output of a child that has exited, since
// a grandchild may hold the pipe open.
const outputWait = 10 * time.Second

// Command is a program to start inside a namespace.
type Command struct {
	Path   string
	Args   []string // without the program's own name
	Env    []string // nil: this process's environment
	Stdin  io.Reader
	Stdout io.Writer
	Stderr io.Writer
	// Files are written to a private tmpfs on /run, by relative path. Those under
	// "etc/" also replace the host's files in /etc. The mounts end with the child.
	Files map[string][]byte
}

// Process is a child process in a namespace. It is killed when the namespace
// is closed, and by the kernel when this process dies.
type Process struct {
	cmd  *exec.Cmd
	done chan struct{}
	err  error // valid once done is closed
}

// Start starts c inside the namespace. The child gets its own process group, so that
// Ctrl-C reaches only this process, which can then shut down in order.
func (n *Namespace) Start(c Command) (*Process, error) {
	p := &Process{done: make(chan struct{})}
	p.cmd = exec.CommandContext(context.Background(), c.Path, c.Args...)
	p.cmd.Env = c.Env
	p.cmd.Stdin = c.Stdin
	p.cmd.Stdout = c.Stdout
	p.cmd.Stderr = c.Stderr
	p.cmd.WaitDelay = outputWait
	p.cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}

	started := make(chan error, 1)
	// The parent-death signal is sent when the forking thread exits, so this thread waits
	// for the child. It is terminated afterwards because it has changed namespaces.
	go onThread(func() (restored bool) {
		defer close(p.done)
		err := n.fork(p, c.Files)
		started <- err
		if err == nil {
			p.err = p.cmd.Wait()
			n.mu.Lock()
			delete(n.processes, p)
			n.mu.Unlock()
		}
		return false
	})
	if err := <-started; err != nil {
		<-p.done
		return nil, fmt.Errorf("start %s in namespace %s: %w", c.Path, n.label, err)
	}
	return p, nil
}

// Run runs a program such as nft inside the namespace and returns its standard output.
// The error includes its standard error, and wraps exec.ErrNotFound if it is not installed.
func (n *Namespace) Run(ctx context.Context, stdin, program string, args ...string) (string, error) {
	var stdout, stderr strings.Builder
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Stdin = strings.NewReader(stdin)
	cmd.Stdout = &stdout
	cmd.Stderr = &stderr
	if err := n.Do(cmd.Run); err != nil {
		return "", fmt.Errorf("run %v in namespace %s: %w\n%s", cmd, n.label, err, &stderr)
	}
	return stdout.String(), nil
}

// fork starts the child from the calling thread, whose network (and mount)
// namespace the child inherits.
func (n *Namespace) fork(p *Process, files map[string][]byte) error {
	if err := n.enter(); err != nil {
		return err
	}
	if len(files) > 0 {
		if err := mountScratch(files); err != nil {
			return err
		}
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if !n.handle.IsOpen() { // Close has run and would not kill the child
		return ErrClosed
	}
	if err := p.cmd.Start(); err != nil {
		return err
	}
	n.processes[p] = struct{}{}
	return nil
}

// mountScratch gives the calling thread a mount namespace with a tmpfs on
// /run, and writes the files there.
func mountScratch(files map[string][]byte) error {
	if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
		return fmt.Errorf("create a mount namespace: %w", err)
	}
	// Shared mounts would propagate to the host.
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		return fmt.Errorf("make mounts private: %w", err)
	}
	if err := unix.Mount("tmpfs", scratch, "tmpfs", unix.MS_NOSUID|unix.MS_NODEV, "mode=0755"); err != nil {
		return fmt.Errorf("mount a tmpfs on %s: %w", scratch, err)
	}

	for name, data := range files {
		if !filepath.IsLocal(name) {
			return fmt.Errorf("file %q is not below %s", name, scratch)
		}
		file := filepath.Join(scratch, name)
		if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
			return err
		}
		if err := os.WriteFile(file, data, 0o644); err != nil {
			return err
		}
	}
	if err := overlayEtc(); err != nil {
		return fmt.Errorf("overlay /etc: %w", err)
	}
	return nil
}

// overlayEtc mounts /run/etc, if it exists, on /etc and links the host's other
// entries into it. Unlike overlayfs this needs no kernel module.
func overlayEtc() error {
	const (
		own  = scratch + "/etc"
		host = scratch + "/host-etc"
	)
	if _, err := os.Stat(own); errors.Is(err, os.ErrNotExist) {
		return nil
	}
	entries, err := os.ReadDir("/etc")
	err = errors.Join(err, os.Mkdir(host, 0o755), unix.Mount("/etc", host, "", unix.MS_BIND|unix.MS_REC, ""))
	if err != nil {
		return err
	}
	for _, e := range entries {
		err := os.Symlink(filepath.Join(host, e.Name()), filepath.Join(own, e.Name()))
		if err != nil && !errors.Is(err, os.ErrExist) {
			return err
		}
	}
	return unix.Mount(own, "/etc", "", unix.MS_BIND, "")
}

// Pid returns the process id.
func (p *Process) Pid() int { return p.cmd.Process.Pid }

// ScratchPath returns a path to /run/name in the child's mount namespace. It is valid
// while the child runs.
func (p *Process) ScratchPath(name string) string {
	return fmt.Sprintf("/proc/%d/root%s/%s", p.Pid(), scratch, strings.TrimPrefix(name, "/"))
}

// Signal sends a signal. It returns os.ErrProcessDone if the child has exited.
func (p *Process) Signal(s os.Signal) error { return p.cmd.Process.Signal(s) }

// Done is closed when the child has exited and its output has been read.
func (p *Process) Done() <-chan struct{} { return p.done }

// Err returns the result of exec.Cmd.Wait. It is valid once Done is closed.
func (p *Process) Err() error { return p.err }

// Stop sends SIGTERM, waits for the child and returns Err. If ctx is done first, it
// kills the child and returns an error that wraps ctx's.
func (p *Process) Stop(ctx context.Context) error {
	if err := p.Signal(syscall.SIGTERM); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("stop process %d: %w", p.Pid(), err)
	}
	select {
	case <-p.done:
		return p.err
	case <-ctx.Done():
		p.Kill()
		return fmt.Errorf("process %d ignored SIGTERM and was killed: %w", p.Pid(), ctx.Err())
	}
}

// Kill sends SIGKILL, unless the child has exited, and waits for it.
func (p *Process) Kill() {
	_ = p.cmd.Process.Kill()
	<-p.done
}

// Suspend sends SIGSTOP and waits until all of the child's threads have stopped.
func (p *Process) Suspend() error {
	err := p.Signal(syscall.SIGSTOP)
	if err == nil {
		err = unix.Waitid(unix.P_PID, p.Pid(), new(unix.Siginfo), unix.WSTOPPED|unix.WEXITED|unix.WNOWAIT, nil)
	}
	return err
}

// Await polls ready until it returns nil. It fails if the child exits or ctx is done first.
func (p *Process) Await(ctx context.Context, ready func() error) error {
	for {
		err := ready()
		if err == nil {
			return nil
		}
		select {
		case <-time.After(20 * time.Millisecond):
		case <-p.done:
			return fmt.Errorf("exited before it was ready: %v", p.cmd.ProcessState)
		case <-ctx.Done():
			return fmt.Errorf("not ready (%w): %w", err, ctx.Err())
		}
	}
}

// LogBuffer collects a child's output. It is safe for concurrent use.
type LogBuffer struct {
	mu  sync.Mutex
	buf strings.Builder
}

// Write implements io.Writer. It never fails.
func (l *LogBuffer) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.buf.Write(b)
}

// String returns the output so far.
func (l *LogBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.buf.String()
}

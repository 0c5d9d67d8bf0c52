//go:build linux

package kubelab

import (
	"fmt"
	"maps"
	"strings"
	"sync"
	"syscall"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// maxLogBytes limits the retained output of one program, in bytes.
const maxLogBytes = 1 << 20

// Log retains the most recent output of a program.
type Log struct {
	mu   sync.Mutex
	data []byte
}

// Write implements io.Writer.
func (l *Log) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.data = append(l.data, p...)
	if over := len(l.data) - maxLogBytes; over > 0 {
		l.data = append(l.data[:0], l.data[over:]...)
	}
	return len(p), nil
}

// String returns the retained output.
func (l *Log) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return string(l.data)
}

// Tail returns the last lines.
func (l *Log) Tail(lines int) string {
	all := strings.Split(strings.TrimSpace(l.String()), "\n")
	return strings.Join(all[max(0, len(all)-lines):], "\n")
}

// logs returns the last lines of each program that is not nil.
func logs(lines int, programs ...*Program) string {
	var b strings.Builder
	for _, p := range programs {
		if p != nil {
			b.WriteString("-- " + p.Name + "\n" + p.Log.Tail(lines) + "\n")
		}
	}
	return b.String()
}

// Program is a running cluster component and its log.
type Program struct {
	*testbed.Process
	Name string
	Log  *Log
}

// start starts a program in a namespace, with files below a /run of its own. The variables in env
// override the default PATH and HOME.
func start(
	ns *testbed.Namespace, name, path string, args []string, files map[string][]byte, env ...string,
) (*Program, error) {
	p := &Program{Name: name, Log: new(Log)}
	// A private /run keeps the program's files off the host. The placeholder requests one even
	// without files.
	own := map[string][]byte{".e2e": nil}
	maps.Copy(own, files)
	var err error
	p.Process, err = ns.Start(testbed.Command{
		Path:   path,
		Args:   args,
		Stdout: p.Log,
		Stderr: p.Log,
		Files:  own,
		Env:    append([]string{"PATH=/usr/sbin:/usr/bin:/sbin:/bin", "HOME=/run"}, env...),
	})
	if err != nil {
		return nil, fmt.Errorf("start %s: %w", name, err)
	}
	return p, nil
}

// Running returns an error if the program has exited.
func (p *Program) Running() error {
	select {
	case <-p.Done():
		return fmt.Errorf("%s has ended: %w\n%s", p.Name, p.Err(), p.Log.Tail(20))
	default:
		return nil
	}
}

// Kill sends SIGKILL and waits for the program to exit.
func (p *Program) Kill() {
	_ = p.Signal(syscall.SIGKILL) // it may have ended
	<-p.Done()
}

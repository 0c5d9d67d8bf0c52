//go:build linux

package testbed

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"

	"golang.org/x/sys/unix"
)

// cgroupSet holds the v2 cgroups that this process has created. Socket programs are attached to
// all of them, and to no other.
type cgroupSet struct {
	mu         sync.Mutex
	hooks      []*socketHooks
	own        string   // contains this process while there are hooks; a child of its original cgroup
	registered []string // see RegisterCgroup
}

var testCgroups cgroupSet //nolint:gochecknoglobals // a process is in one cgroup, however many testbeds it runs

// RegisterCgroup makes every [Dataplane] translate the sockets of processes in a v2 cgroup that the
// caller has created, until it calls unregister. Without this, moving a child to such a cgroup
// would take it away from the socket programs.
func RegisterCgroup(dir string) (unregister func() error, err error) {
	c := &testCgroups
	c.mu.Lock()
	defer c.mu.Unlock()
	c.registered = append(c.registered, dir)
	for _, s := range c.hooks {
		err = errors.Join(err, s.attach(dir))
	}
	return func() (err error) {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.registered = slices.DeleteFunc(c.registered, func(d string) bool { return d == dir })
		for _, s := range c.hooks {
			err = errors.Join(err, s.detach(dir))
		}
		return err
	}, err
}

// subscribe attaches the hooks to all cgroups. Call unsubscribe even if it fails.
func (c *cgroupSet) subscribe(s *socketHooks) (err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.hooks = append(c.hooks, s)
	if c.own == "" {
		c.own, err = enterNewCgroup()
		if err != nil {
			return fmt.Errorf("%w: %w", ErrNoDataplane, err)
		}
	}
	for _, dir := range append([]string{c.own}, c.registered...) {
		err = errors.Join(err, s.attach(dir))
	}
	return err
}

// unsubscribe detaches the hooks. After the last ones, this process returns to its original cgroup.
func (c *cgroupSet) unsubscribe(s *socketHooks) (err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for dir := range s.links {
		err = errors.Join(err, s.detach(dir))
	}
	c.hooks = slices.DeleteFunc(c.hooks, func(h *socketHooks) bool { return h == s })
	if len(c.hooks) == 0 && c.own != "" {
		err = errors.Join(err, dissolveCgroup(c.own))
		c.own = ""
	}
	return err
}

// adopt moves the children that this process has left behind in its original cgroup.
func (c *cgroupSet) adopt(children []int) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(children) == 0 {
		return nil
	}
	behind, err := cgroupMembers(filepath.Dir(c.own))
	if err != nil {
		return err
	}
	behind = slices.DeleteFunc(behind, func(pid int) bool { return !slices.Contains(children, pid) })
	return moveToCgroup(c.own, behind...)
}

// enterNewCgroup moves this process to a new child of its v2 cgroup, and returns the directory.
func enterNewCgroup() (string, error) {
	parent, err := currentCgroup()
	if err != nil {
		return "", err
	}
	dir, err := os.MkdirTemp(parent, "dnsguard-test-")
	if err != nil {
		return "", err
	}
	if err := moveToCgroup(dir, os.Getpid()); err != nil {
		return "", errors.Join(err, os.Remove(dir))
	}
	return dir, nil
}

// currentCgroup returns the directory of this process's v2 cgroup.
func currentCgroup() (string, error) {
	groups, err := os.ReadFile("/proc/self/cgroup")
	if err != nil {
		return "", err
	}
	// The line of the v2 hierarchy is "0::PATH".
	_, path, _ := strings.Cut("\n"+string(groups), "\n0::")
	path, _, _ = strings.Cut(path, "\n")

	mounts, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		return "", err
	}
	for line := range strings.Lines(string(mounts)) {
		if !strings.Contains(line, " - cgroup2 ") {
			continue
		}
		fields := strings.Fields(line) // see proc_pid_mountinfo(5)
		root := fields[3]
		mountPoint := fields[4]
		if rel, err := filepath.Rel(root, path); err == nil && filepath.IsLocal(rel) {
			return filepath.Join(mountPoint, rel), nil
		}
	}
	return "", fmt.Errorf("cgroup %q is not mounted", path)
}

// dissolveCgroup moves a cgroup's processes to its parent and removes it. It retries, because other
// tests may be starting children.
func dissolveCgroup(dir string) error {
	return await("removal of "+dir, func() (bool, error) {
		pids, err := cgroupMembers(dir)
		err = errors.Join(err, moveToCgroup(filepath.Dir(dir), pids...))
		if err != nil {
			return false, err
		}
		err = os.Remove(dir)
		if errors.Is(err, unix.EBUSY) {
			return false, nil
		}
		return true, err
	})
}

func cgroupMembers(dir string) ([]int, error) {
	text, err := os.ReadFile(filepath.Join(dir, "cgroup.procs"))
	var pids []int
	for field := range strings.FieldsSeq(string(text)) {
		pid, err := strconv.Atoi(field)
		if err != nil {
			return nil, fmt.Errorf("list the processes of %s: %w", dir, err)
		}
		pids = append(pids, pid)
	}
	return pids, err
}

// moveToCgroup ignores processes that have exited.
func moveToCgroup(dir string, pids ...int) error {
	for _, pid := range pids {
		err := os.WriteFile(filepath.Join(dir, "cgroup.procs"), []byte(strconv.Itoa(pid)), 0)
		if err != nil && !errors.Is(err, unix.ESRCH) {
			return err
		}
	}
	return nil
}

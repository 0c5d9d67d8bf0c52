//go:build linux

package testenv

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/hostenv"
)

// cgroup is a control group, v1 or v2.
type cgroup struct {
	dir string
	v2  bool
}

// MemoryGroup is a cgroup with a memory limit.
type MemoryGroup struct{ cgroup }

// NewMemoryGroup creates a cgroup with a limit in bytes and removes it when the test
// ends. Create it before the testbed, so that its processes exit first.
func NewMemoryGroup(t testing.TB, limit int64) *MemoryGroup {
	t.Helper()
	return &MemoryGroup{newCgroup(t, "memory", func(g cgroup) error { return (&MemoryGroup{g}).confine(limit) })}
}

// CPUGroup is a cgroup whose CPU time can be limited.
type CPUGroup struct{ cgroup }

// NewCPUGroup is like NewMemoryGroup. The group starts without a limit.
func NewCPUGroup(t testing.TB) *CPUGroup {
	t.Helper()
	return &CPUGroup{newCgroup(t, "cpu", func(g cgroup) error { return (&CPUGroup{g}).Unthrottle() })}
}

// CreateCPUGroup creates a group with a CPU request outside a test. The caller must remove it.
func CreateCPUGroup(millicores int) (*CPUGroup, error) {
	g, err := createCgroup("cpu", func(g cgroup) error { return (&CPUGroup{g}).Request(millicores) })
	if err != nil {
		return nil, fmt.Errorf("create a cpu cgroup: %w", err)
	}
	return &CPUGroup{g}, nil
}

// Throttle limits the group to quota in each period. The kernel's minimum is 1 ms.
func (g *CPUGroup) Throttle(quota, period time.Duration) error {
	quotaMicros := strconv.FormatInt(quota.Microseconds(), 10)
	periodMicros := strconv.FormatInt(period.Microseconds(), 10)
	if g.v2 {
		return g.write("cpu.max", quotaMicros+" "+periodMicros)
	}
	return errors.Join(g.write("cpu.cfs_period_us", periodMicros), g.write("cpu.cfs_quota_us", quotaMicros))
}

// Request gives the group the weight that kubelet derives from a CPU request.
func (g *CPUGroup) Request(millicores int) error {
	shares := millicores * 1024 / 1000
	if g.v2 {
		// Map the range of shares, 2 to 262144, to that of weights, 1 to 10000.
		return g.write("cpu.weight", strconv.Itoa(1+(shares-2)*9999/262142))
	}
	return g.write("cpu.shares", strconv.Itoa(shares))
}

// AddPinned moves a process into the group, and pins it to the first core that this process may
// use. Pinned processes therefore compete for one core, according to the requests of their groups.
func (g *CPUGroup) AddPinned(ctx context.Context, pid int) error {
	var allowed unix.CPUSet
	if err := unix.SchedGetaffinity(0, &allowed); err != nil {
		return fmt.Errorf("read the CPU affinity: %w", err)
	}
	core := 0
	for !allowed.IsSet(core) {
		core++
	}

	if err := g.Add(pid); err != nil {
		return err
	}
	args := []string{"--all-tasks", "--cpu-list", "--pid", strconv.Itoa(core), strconv.Itoa(pid)}
	if out, err := exec.CommandContext(ctx, "taskset", args...).CombinedOutput(); err != nil {
		return fmt.Errorf("pin process %d to core %d: %w\n%s", pid, core, err, out)
	}
	return nil
}

// Unthrottle removes the limit.
func (g *CPUGroup) Unthrottle() error {
	if g.v2 {
		return g.write("cpu.max", "max")
	}
	return g.write("cpu.cfs_quota_us", "-1")
}

// newCgroup creates a group for the duration of the test, under the first parent where
// configure succeeds.
func newCgroup(t testing.TB, controller string, configure func(cgroup) error) cgroup {
	t.Helper()
	Require(t)
	g, err := createCgroup(controller, configure)
	if err != nil {
		hostenv.Missing(t, fmt.Errorf("create a %s cgroup: %w", controller, err))
	}
	t.Cleanup(func() {
		if err := g.Remove(); err != nil {
			t.Errorf("remove the %s cgroup: %v", controller, err)
		}
	})
	if g.v2 {
		unregister, err := testbed.RegisterCgroup(g.dir)
		t.Cleanup(func() { Must(t, unregister()) })
		Must(t, err)
	}
	return g
}

// Remove deletes a group whose processes have exited.
func (g cgroup) Remove() error {
	deadline := time.Now().Add(leakTimeout)
	for {
		err := os.Remove(g.dir)
		if !errors.Is(err, unix.EBUSY) || time.Now().After(deadline) {
			return err
		}
		time.Sleep(time.Millisecond) // exited processes leave the cgroup asynchronously
	}
}

func createCgroup(controller string, configure func(cgroup) error) (cgroup, error) {
	parents, v2, err := cgroupParents(controller)
	if err != nil {
		return cgroup{}, err
	}
	var errs []error
	for _, parent := range parents {
		dir, err := os.MkdirTemp(parent, "dnsguard-test-")
		if err != nil {
			errs = append(errs, err)
			continue
		}
		g := cgroup{dir: dir, v2: v2}
		err = configure(g)
		if err == nil {
			return g, nil
		}
		errs = append(errs, err, os.Remove(dir))
	}
	return cgroup{}, errors.Join(errs...)
}

// cgroupParents returns the candidate parents: this process's cgroup and, for v2, its
// ancestors. A v2 cgroup that has processes cannot delegate controllers.
func cgroupParents(controller string) (dirs []string, v2 bool, err error) {
	own, err := os.ReadFile("/proc/self/cgroup")
	if err != nil {
		return nil, false, err
	}
	path, v2 := cgroupPath(string(own), controller)
	mount, root, err := cgroupMount(controller, v2)
	if err != nil {
		return nil, v2, err
	}
	rel, err := filepath.Rel(root, path)
	if err != nil || strings.HasPrefix(rel, "..") {
		rel = "." // our cgroup is outside the mounted subtree
	}
	for {
		dirs = append(dirs, filepath.Join(mount, rel))
		if rel == "." || !v2 {
			return dirs, v2, nil
		}
		rel = filepath.Dir(rel)
	}
}

// cgroupPath finds a controller's group in the text of /proc/PID/cgroup. A controller belongs to
// the v2 hierarchy ("0::/a/b") unless a v1 hierarchy has it ("4:memory:/a/b").
func cgroupPath(text, controller string) (path string, v2 bool) {
	for line := range strings.Lines(text) {
		hierarchy, rest, _ := strings.Cut(strings.TrimSpace(line), ":")
		controllers, group, _ := strings.Cut(rest, ":")
		if hasController(controllers, controller) {
			return group, false
		}
		if hierarchy == "0" {
			path = group
		}
	}
	return path, true
}

// hasController reports whether a comma-separated list contains controller.
func hasController(list, controller string) bool {
	return slices.Contains(strings.Split(list, ","), controller)
}

// cgroupMount finds where the hierarchy is mounted, and which of its groups is
// the root there.
func cgroupMount(controller string, v2 bool) (mount, root string, err error) {
	mounts, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		return "", "", err
	}
	for line := range strings.Lines(string(mounts)) {
		before, after, _ := strings.Cut(line, " - ") // see proc_pid_mountinfo(5)
		mountFields := strings.Fields(before)
		fsFields := strings.Fields(after)
		if len(mountFields) < 5 || len(fsFields) < 3 {
			continue
		}

		fsType := fsFields[0]
		fsOptions := fsFields[2]
		found := fsType == "cgroup2"
		if !v2 {
			found = fsType == "cgroup" && hasController(fsOptions, controller)
		}
		if found {
			return mountFields[4], mountFields[3], nil
		}
	}
	return "", "", fmt.Errorf("no %s cgroups are mounted: %w", controller, fs.ErrNotExist)
}

// confine sets the limit. cgroup v1 accounts socket memory only if it has its own
// limit.
func (g *MemoryGroup) confine(limit int64) error {
	if g.v2 {
		if err := g.write("memory.swap.max", "0"); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return g.write("memory.max", strconv.FormatInt(limit, 10))
	}
	if err := g.write("memory.kmem.tcp.limit_in_bytes", strconv.FormatInt(limit, 10)); err != nil {
		return err
	}
	return g.write("memory.limit_in_bytes", strconv.FormatInt(limit, 10))
}

// Procs is the file in which a process writes "0" to enter the group.
func (g cgroup) Procs() string { return filepath.Join(g.dir, "cgroup.procs") }

// Add moves a process into the group. Under cgroup v2 it leaves any other group.
func (g cgroup) Add(pid int) error { return g.write("cgroup.procs", strconv.Itoa(pid)) }

// Usage returns the bytes charged to the cgroup, including kernel memory, and the part
// of them used by sockets.
func (g *MemoryGroup) Usage() (all, sockets int64, err error) {
	if g.v2 {
		all, err = g.number("memory.current")
		stat, serr := g.table("memory.stat")
		return all, stat["sock"], errors.Join(err, serr)
	}
	all, err = g.number("memory.usage_in_bytes")
	sockets, serr := g.number("memory.kmem.tcp.usage_in_bytes")
	return all + sockets, sockets, errors.Join(err, serr)
}

// Unreclaimable returns the usage in bytes without the page cache.
func (g *MemoryGroup) Unreclaimable() (int64, error) {
	all, _, err := g.Usage()
	stat, serr := g.table("memory.stat")
	return all - stat["active_file"] - stat["inactive_file"], errors.Join(err, serr)
}

// Kills returns the number of OOM kills in the cgroup.
func (g *MemoryGroup) Kills() (int64, error) {
	file := "memory.oom_control" // Linux 4.13, commit 8e675f7af507
	if g.v2 {
		file = "memory.events"
	}
	events, err := g.table(file)
	return events["oom_kill"], err
}

func (g cgroup) write(file, value string) error {
	return os.WriteFile(filepath.Join(g.dir, file), []byte(value), 0)
}

func (g cgroup) number(file string) (int64, error) {
	text, err := os.ReadFile(filepath.Join(g.dir, file))
	if err != nil {
		return 0, err
	}
	return strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64)
}

// table reads lines of a name and a number.
func (g cgroup) table(file string) (map[string]int64, error) {
	text, err := os.ReadFile(filepath.Join(g.dir, file))
	if err != nil {
		return nil, err
	}
	out := map[string]int64{}
	for line := range strings.Lines(string(text)) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), " ")
		n, err := strconv.ParseInt(value, 10, 64)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", file, err)
		}
		out[name] = n
	}
	return out, nil
}

//go:build linux

package kubelab

import (
	"bytes"
	"context"
	_ "embed"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// Node is a real node: containerd, kubelet and kube-proxy in namespaces of their own.
type Node struct {
	*testbed.Namespace
	Name     string
	IP4, IP6 netip.Addr

	cluster *Cluster
	init    *Program
	group   string // its cgroup
}

//go:embed node.sh
var nodeScript []byte

// firstNode is the host number of the first node. Lower ones belong to the fabric and
// the control plane.
const firstNode = 11

// AddNodes starts nodes and waits until they are schedulable.
func (c *Cluster) AddNodes(ctx context.Context, names ...string) ([]*Node, error) {
	var added []*Node
	for _, name := range names {
		number := firstNode + len(c.nodes)
		n := &Node{
			cluster: c,
			Name:    name,
			group:   fmt.Sprintf("dnsguard-e2e-%d-%s", os.Getpid(), name),
			IP4:     netip.AddrFrom4([4]byte{172, 30, 0, byte(number)}),
			IP6:     netip.MustParseAddr(fmt.Sprintf("fd00:172:30::%x", number)),
		}
		var err error
		n.Namespace, err = testbed.NewNamespace(name)
		if err != nil {
			return nil, err
		}
		c.nodes = append(c.nodes, n)
		added = append(added, n)
		if err := n.start(number); err != nil {
			return nil, fmt.Errorf("start node %s: %w", name, err)
		}
	}

	for _, n := range added {
		err := Await(ctx, "node "+n.Name+" is ready", func(ctx context.Context) error {
			if err := n.init.Running(); err != nil {
				return err
			}
			_, err := c.Kubectl(ctx, "wait", "--for=condition=Ready", "--timeout=10s", "node/"+n.Name)
			return err
		})
		if err != nil {
			return nil, err
		}
	}
	return added, nil
}

func (n *Node) start(number int) error {
	c := n.cluster
	if err := enableForwarding(n.Namespace); err != nil {
		return err
	}
	pods := []netip.Prefix{
		netip.MustParsePrefix(fmt.Sprintf("10.244.%d.0/24", number)),
		netip.MustParsePrefix(fmt.Sprintf("fd00:10:244:%x::/64", number)),
	}
	if err := c.plug(n.Name, n.Namespace, []netip.Addr{n.IP4, n.IP6}, pods...); err != nil {
		return err
	}
	var ranges [][]map[string]string // in the format of the host-local plugin
	for _, p := range pods {
		// Drop packets to removed pods.
		if err := ip(n.Namespace, fmt.Sprintf("route add blackhole %v", p)); err != nil {
			return err
		}
		ranges = append(ranges, []map[string]string{{"subnet": p.String()}})
	}
	podNets, err := json.Marshal(ranges)
	if err != nil {
		return err
	}

	kubelet, err := c.authority.kubeconfig("system:node:"+n.Name, "system:nodes")
	if err != nil {
		return err
	}
	proxy, err := c.authority.kubeconfig("system:kube-proxy")
	if err != nil {
		return err
	}
	roots, err := cgroups()
	if err != nil {
		return err
	}
	if err := enableControllers(cgroupRoot); err != nil {
		return fmt.Errorf("enable cgroup controllers for kubelet: %w", err)
	}

	args := []string{"--pid", "--fork", "--kill-child", "--mount-proc", "--uts", "--ipc", "sh", "/run/node.sh"}
	files := map[string][]byte{
		"node.sh":      nodeScript,
		"kubelet.conf": kubelet,
		"proxy.conf":   proxy,
		"ca.crt":       c.authority.pem,
		"resolv.conf":  fmt.Appendf(nil, "nameserver %v\n", externalDNS.Addr()),
	}
	env := []string{
		"PATH=" + c.programs.searchPath() + ":/usr/sbin:/usr/bin:/sbin:/bin",
		"NAME=" + n.Name,
		"CGROUP=" + n.group,
		"CGROUPS=" + strings.Join(roots, " "),
		fmt.Sprintf("NODE_IPS=%v,%v", n.IP4, n.IP6),
		"POD_NETS=" + string(podNets),
		"POD_CIDRS=" + podCIDRs,
		"IMAGES=" + strings.Join(c.programs.Images, " "),
		"PROXY_MODE=" + c.proxyMode,
		"REGISTRY=" + Registry,
	}
	n.init, err = start(n.Namespace, n.Name, "/usr/bin/unshare", args, files, env...)
	return err
}

// Run starts a cluster program, or another binary by path, for the lifetime of the
// node. /run/admin.conf is the administrator's kubeconfig.
func (n *Node) Run(program string, args ...string) error {
	path := program
	if !filepath.IsAbs(path) {
		path = n.cluster.programs.path(path)
	}
	p, err := start(n.Namespace, filepath.Base(path)+" on "+n.Name, path, args, n.cluster.apiFiles)
	n.cluster.others = append(n.cluster.others, p)
	return err
}

const cgroupRoot = "/sys/fs/cgroup"

// cgroups returns the cgroup v2 root, or the root of each v1 controller.
func cgroups() ([]string, error) {
	if _, err := os.Stat(filepath.Join(cgroupRoot, "cgroup.procs")); err == nil {
		return []string{cgroupRoot}, nil
	}
	files, err := filepath.Glob(cgroupRoot + "/*/cgroup.procs")
	for i, f := range files {
		files[i] = filepath.Dir(f)
	}
	return files, err
}

// enableControllers enables all available controllers for the children of root, if root itself is
// cgroup v2. kubelet exits if its cgroup lacks one that it uses, such as hugetlb, which systemd
// does not enable. runc enables them all too, so only a host that has run no container lacks them.
func enableControllers(root string) error {
	available, err := os.ReadFile(filepath.Join(root, "cgroup.controllers"))
	if errors.Is(err, fs.ErrNotExist) { // cgroup v1, or a hybrid host
		return nil
	}
	if err != nil {
		return err
	}
	control := filepath.Join(root, "cgroup.subtree_control")
	text, err := os.ReadFile(control)
	if err != nil {
		return err
	}

	enabled := strings.Fields(string(text))
	var missing []string
	for controller := range strings.FieldsSeq(string(available)) {
		if !slices.Contains(enabled, controller) {
			missing = append(missing, "+"+controller)
		}
	}
	if len(missing) == 0 {
		return nil
	}
	return os.WriteFile(control, []byte(strings.Join(missing, " ")), 0)
}

// PowerOff simulates a power loss. The node stops responding, and the API server is not
// notified.
func (n *Node) PowerOff() error {
	if n.init == nil {
		return n.Close()
	}
	// Disconnect first, so that closing sockets sends no reset or ICMP error.
	err := n.cluster.unplug(n.Name)
	n.init.Kill()
	n.init = nil
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	closeErr := n.Close()
	removeErr := Await(ctx, "the end of "+n.Name+"'s processes", func(context.Context) error {
		return n.removeGroups()
	})
	return errors.Join(err, closeErr, removeErr)
}

// removeGroups removes the node's cgroups, which its processes must have left.
func (n *Node) removeGroups() error {
	roots, err := cgroups()
	if err != nil {
		return err
	}
	for _, root := range roots {
		var dirs []string
		err := filepath.WalkDir(filepath.Join(root, n.group), func(path string, d fs.DirEntry, err error) error {
			if err == nil && d.IsDir() {
				dirs = append(dirs, path)
			}
			return nil // an error means that the cgroup is already removed
		})
		if err != nil {
			return err
		}
		for _, dir := range slices.Backward(dirs) {
			if err := os.Remove(dir); err != nil && !errors.Is(err, fs.ErrNotExist) {
				return err
			}
		}
	}
	return nil
}

// Node returns a node that was added.
func (c *Cluster) Node(name string) *Node {
	return c.nodes[slices.IndexFunc(c.nodes, func(n *Node) bool { return n.Name == name })]
}

// Process returns the id of a program that runs on the node itself: containerd, kubelet or
// kube-proxy.
func (n *Node) Process(name string) (int, error) {
	var own string
	err := n.Do(func() (err error) {
		own, err = os.Readlink("/proc/thread-self/ns/net")
		return err
	})
	if err != nil {
		return 0, err
	}
	return process(name+" on "+n.Name, func(dir string) bool {
		comm, _ := os.ReadFile(dir + "/comm")
		ns, _ := os.Readlink(dir + "/ns/net")
		return ns == own && string(comm) == name+"\n"
	})
}

// Container returns the id of a container's first process, by the container's id as
// kubectl has it: containerd://...
func Container(id string) (int, error) {
	_, id, _ = strings.Cut(id, "://")
	if id == "" {
		return 0, errors.New("the container is not running")
	}
	return process("container "+id, func(dir string) bool {
		groups, _ := os.ReadFile(dir + "/cgroup")
		if !bytes.Contains(groups, []byte(id)) {
			return false
		}
		status, _ := os.ReadFile(dir + "/status")
		for line := range strings.Lines(string(status)) {
			if ids, ok := strings.CutPrefix(line, "NSpid:"); ok {
				return strings.HasSuffix(ids, "\t1\n") // PID 1 in its innermost namespace
			}
		}
		return false
	})
}

// memoryGroup returns the directory of a process's memory cgroup.
func memoryGroup(pid int) (group string, err error) {
	groups, err := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", pid))
	for line := range strings.Lines(strings.TrimSpace(string(groups))) {
		fields := strings.SplitN(strings.TrimSpace(line), ":", 3) // see cgroups(7)
		controllers := fields[1]
		path := fields[2]
		switch {
		case controllers == "memory": // version 1
			group = "/sys/fs/cgroup/memory" + path
		case controllers == "" && group == "": // version 2
			group = "/sys/fs/cgroup" + path
		}
	}
	return group, err
}

// MemoryUsage returns the bytes charged to the cgroup of a process, including kernel memory
// such as eBPF maps.
func MemoryUsage(pid int) (int64, error) {
	group, err := memoryGroup(pid)
	if err != nil {
		return 0, err
	}
	text, err := os.ReadFile(group + "/memory.current")
	if err != nil {
		text, err = os.ReadFile(group + "/memory.usage_in_bytes") // version 1
	}
	if err != nil {
		return 0, err
	}
	return strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64)
}

// FillMemory fills the memory cgroup of a process with a tmpfs file. It returns once
// the OOM killer has run.
func (n *Node) FillMemory(ctx context.Context, pid int) error {
	group, err := memoryGroup(pid)
	if err != nil {
		return err
	}
	file := n.init.ScratchPath("fill")
	defer func() { _ = os.Remove(file) }()
	// The file's pages are charged to the writer's cgroup, although its RSS stays small.
	const script = `echo $$ >"$0/cgroup.procs" && echo -998 >/proc/self/oom_score_adj 2>/dev/null; ` +
		`exec head -c 2G /dev/zero >"$1"`
	out, err := exec.CommandContext(ctx, "sh", "-c", script, group, file).CombinedOutput()
	if err == nil || ctx.Err() != nil {
		return fmt.Errorf("fill %s: not killed: %w: %s", group, err, out)
	}
	return nil
}

// process finds a process by its directory in /proc.
func process(what string, is func(dir string) bool) (int, error) {
	dirs, err := filepath.Glob("/proc/[0-9]*")
	if err != nil {
		return 0, err
	}
	for _, dir := range dirs {
		if is(dir) {
			return strconv.Atoi(filepath.Base(dir))
		}
	}
	return 0, fmt.Errorf("no process of %s", what)
}

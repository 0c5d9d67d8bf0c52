//go:build linux

package kubelab

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	_ "embed"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// The address plan.
const (
	apiServer    = "172.30.0.2:6443" // reachable from every namespace
	serviceCIDRs = "10.96.0.0/16,fd00:10:96::/112"
	podCIDRs     = "10.244.0.0/16,fd00:10:244::/48"
	masters      = "system:masters"
)

// Registry is the address of [Cluster.StartRegistry]. Nodes pull from it over plain HTTP.
const Registry = "172.30.0.2:5000"

// Addresses of kube-dns, of the external resolver and of the fabric.
//
//nolint:gochecknoglobals // constant
var (
	DNS4        = netip.MustParseAddrPort("10.96.0.10:53")
	DNS6        = netip.MustParseAddrPort("[fd00:10:96::a]:53")
	externalDNS = netip.MustParseAddrPort("203.0.113.53:53")
	fabricAddr  = []netip.Addr{netip.MustParseAddr("172.30.0.1"), netip.MustParseAddr("fd00:172:30::1")}
)

// coreDNS is CoreDNS as kubeadm installs it.
//
//go:embed coredns.yaml
var coreDNS []byte

// Cluster is a control plane, and the network between nodes.
type Cluster struct {
	programs     *Programs
	proxyMode    string
	authority    *authority
	dir          string             // holds the kubeconfig
	external     *testbed.DNSServer // CoreDNS's upstream resolver
	fabric       *testbed.Namespace // routes between all other namespaces
	controlPlane *testbed.Namespace
	internet     *testbed.Namespace
	apiFiles     map[string][]byte
	etcd         *Program
	api          *Program
	others       []*Program // such as the controllers and the scheduler
	nodes        []*Node
}

// Start starts a control plane. proxyMode is the kube-proxy mode of its nodes,
// "iptables" or "nftables". The caller must close the cluster.
func Start(ctx context.Context, programs *Programs, proxyMode string) (*Cluster, error) {
	c, err := StartAPIOnly(ctx, programs)
	if err != nil {
		return nil, err
	}
	c.proxyMode = proxyMode
	if err := c.startControllers(); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

// StartAPIOnly starts etcd and the API server, without controllers or a scheduler. The caller must
// close the cluster.
func StartAPIOnly(ctx context.Context, programs *Programs) (*Cluster, error) {
	c := &Cluster{programs: programs}
	if err := c.setUp(ctx); err != nil {
		err = fmt.Errorf("start the control plane: %w\n%s", err, c.Logs(20))
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

// setUp creates the network and the certificates, and starts etcd and the API server.
func (c *Cluster) setUp(ctx context.Context) (err error) {
	c.dir, err = os.MkdirTemp("", "dnsguard-e2e-")
	if err != nil {
		return err
	}
	if err := c.connect(ctx); err != nil {
		return err
	}
	if err := c.generateCredentials(); err != nil {
		return err
	}
	c.etcd, err = start(c.controlPlane, "etcd", c.programs.path("etcd"), []string{
		"--data-dir=/run/etcd", "--unsafe-no-fsync", "--log-level=warn",
		"--listen-client-urls=http://127.0.0.1:2379", "--advertise-client-urls=http://127.0.0.1:2379",
		"--listen-peer-urls=http://127.0.0.1:2380",
	}, nil)
	if err != nil {
		return err
	}
	return c.StartAPI(ctx)
}

// AddCoreDNS installs CoreDNS. Its two pods are spread over the nodes that are ready.
func (c *Cluster) AddCoreDNS(ctx context.Context) error {
	return Await(ctx, "CoreDNS's objects", func(ctx context.Context) error {
		return c.Apply(ctx, coreDNS) // kube-system is created shortly after the API server is ready
	})
}

// connect creates the namespaces that all nodes share.
func (c *Cluster) connect(ctx context.Context) (err error) {
	c.fabric, err = testbed.NewNamespace("fabric")
	if err != nil {
		return err
	}
	c.controlPlane, err = testbed.NewNamespace("control")
	if err != nil {
		return err
	}
	c.internet, err = testbed.NewNamespace("internet")
	if err != nil {
		return err
	}

	if err := enableForwarding(c.fabric); err != nil {
		return err
	}
	// Drop packets to removed nodes and their pods.
	err = ip(c.fabric, "route add blackhole 10.244.0.0/16", "route add blackhole fd00:10:244::/48",
		"route add blackhole 172.30.0.0/24", "route add blackhole fd00:172:30::/64")
	if err != nil {
		return err
	}
	apiAddrs := []netip.Addr{netip.MustParseAddr("172.30.0.2"), netip.MustParseAddr("fd00:172:30::2")}
	if err := c.plug("control", c.controlPlane, apiAddrs); err != nil {
		return err
	}
	if err := c.plug("internet", c.internet, []netip.Addr{externalDNS.Addr()}); err != nil {
		return err
	}

	root, err := testbed.ParseZone(".", "$TTL 60\n@ SOA ns.invalid. nobody.invalid. 1 7200 1800 86400 60\n")
	if err != nil {
		return err
	}
	zones := []*testbed.Zone{testbed.ExternalZone(), root}
	c.external, err = testbed.NewDNSServer(ctx, c.internet, zones, externalDNS)
	return err
}

// generateCredentials generates the API server's certificates and keys, and the administrator's
// kubeconfig.
func (c *Cluster) generateCredentials() error {
	var err error
	c.authority, err = newAuthority()
	if err != nil {
		return err
	}
	cert, key, err := c.authority.server("172.30.0.2", "10.96.0.1", "fd00:10:96::1", "127.0.0.1")
	if err != nil {
		return err
	}
	clientCert, clientKey, err := c.authority.client("kube-apiserver", masters)
	if err != nil {
		return err
	}

	// This key signs ServiceAccount tokens.
	signer, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return err
	}
	private, err := x509.MarshalECPrivateKey(signer)
	if err != nil {
		return err
	}
	public, err := x509.MarshalPKIXPublicKey(&signer.PublicKey)
	if err != nil {
		return err
	}

	admin, err := c.authority.kubeconfig("admin", masters)
	if err != nil {
		return err
	}
	c.apiFiles = map[string][]byte{
		"ca.crt":     c.authority.pem,
		"tls.crt":    cert,
		"tls.key":    key,
		"client.crt": clientCert,
		"client.key": clientKey,
		"admin.conf": admin,
		"sa.key":     pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: private}),
		"sa.pub":     pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: public}),
	}
	return os.WriteFile(filepath.Join(c.dir, "config"), admin, 0o600)
}

// StartAPI starts the API server, which must not be running, and waits until it is ready.
func (c *Cluster) StartAPI(ctx context.Context) (err error) {
	c.api, err = start(c.controlPlane, "kube-apiserver", c.programs.path("kube-apiserver"), []string{
		"--etcd-servers=http://127.0.0.1:2379", "--secure-port=6443", "--advertise-address=172.30.0.2",
		"--service-cluster-ip-range=" + serviceCIDRs, "--allow-privileged=true",
		"--tls-cert-file=/run/tls.crt", "--tls-private-key-file=/run/tls.key", "--client-ca-file=/run/ca.crt",
		"--kubelet-client-certificate=/run/client.crt", "--kubelet-client-key=/run/client.key",
		"--kubelet-preferred-address-types=InternalIP",
		"--authorization-mode=Node,RBAC", "--enable-admission-plugins=NodeRestriction",
		"--service-account-issuer=https://kubernetes.default.svc",
		"--service-account-key-file=/run/sa.pub", "--service-account-signing-key-file=/run/sa.key",
		"--profiling=false",
	}, c.apiFiles)
	if err != nil {
		return err
	}
	return Await(ctx, "kube-apiserver is ready", func(ctx context.Context) error {
		if err := c.api.Running(); err != nil {
			return err
		}
		_, err := c.Kubectl(ctx, "get", "--raw=/readyz")
		return err
	})
}

// StartRegistry starts an image registry at [Registry], unless it is running.
func (c *Cluster) StartRegistry(ctx context.Context) error {
	listening := func(ctx context.Context) error {
		return c.controlPlane.Do(func() error {
			conn, err := new(net.Dialer).DialContext(ctx, "tcp", Registry)
			if err != nil {
				return err
			}
			return conn.Close()
		})
	}
	if listening(ctx) == nil {
		return nil
	}
	p, err := start(c.controlPlane, "registry", c.programs.path("testregistry"), []string{Registry}, nil)
	if err != nil {
		return err
	}
	c.others = append(c.others, p)
	return Await(ctx, "the registry listens", listening)
}

// KillAPI kills the API server. etcd keeps its data.
func (c *Cluster) KillAPI() { c.api.Kill() }

// APIPid returns the process ID of the running API server.
func (c *Cluster) APIPid() int { return c.api.Pid() }

// DialAPI opens a TCP connection to the API server, from any network namespace.
func (c *Cluster) DialAPI(ctx context.Context) (net.Conn, error) {
	return c.controlPlane.Dial(ctx, "tcp", apiServer)
}

// Kubeconfig returns the administrator's kubeconfig for a relay to the API server at
// 127.0.0.1:port.
func (c *Cluster) Kubeconfig(port int) []byte {
	return bytes.Replace(c.apiFiles["admin.conf"], []byte(apiServer), fmt.Append(nil, "127.0.0.1:", port), 1)
}

func (c *Cluster) startControllers() error {
	common := []string{
		"--kubeconfig=/run/admin.conf",
		"--leader-elect=false",
		"--authentication-skip-lookup=true",
		"--bind-address=127.0.0.1",
	}
	for name, args := range map[string][]string{
		"kube-controller-manager": {"--root-ca-file=/run/ca.crt", "--service-account-private-key-file=/run/sa.key"},
		"kube-scheduler":          nil,
	} {
		p, err := start(c.controlPlane, name, c.programs.path(name), append(args, common...), c.apiFiles)
		if err != nil {
			return err
		}
		c.others = append(c.others, p)
	}
	return nil
}

// Kubectl runs kubectl as cluster administrator and returns its output.
func (c *Cluster) Kubectl(ctx context.Context, args ...string) (string, error) {
	return c.kubectl(ctx, nil, args...)
}

// Apply runs kubectl apply on a manifest.
func (c *Cluster) Apply(ctx context.Context, manifest []byte, args ...string) error {
	_, err := c.kubectl(ctx, manifest, append([]string{"apply", "-f", "-"}, args...)...)
	return err
}

func (c *Cluster) kubectl(ctx context.Context, in []byte, args ...string) (string, error) {
	return c.run(exec.CommandContext(ctx, c.programs.path("kubectl"), args...), in)
}

// Shell runs a script in dir, with helm, kubectl, its dnsguard plugin and the administrator's
// kubeconfig, and returns its output.
func (c *Cluster) Shell(ctx context.Context, dir, script string) (string, error) {
	cmd := exec.CommandContext(ctx, "/bin/sh", "-ec", script)
	cmd.Dir = dir
	return c.run(cmd, nil)
}

func (c *Cluster) run(cmd *exec.Cmd, in []byte) (string, error) {
	var out, stderr bytes.Buffer
	err := c.controlPlane.Do(func() error {
		cmd.Env = append(os.Environ(),
			"KUBECONFIG="+filepath.Join(c.dir, "config"),
			"HOME="+c.dir,
			"PATH="+c.programs.searchPath()+":"+os.Getenv("PATH"))
		cmd.Stdin = bytes.NewReader(in)
		cmd.Stdout = &out
		cmd.Stderr = &stderr
		cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		return cmd.Run()
	})
	if err != nil {
		err = fmt.Errorf("%v: %w: %s", cmd, err, bytes.TrimSpace(stderr.Bytes()))
	}
	return out.String(), err
}

// Logs returns the last lines of what each program of the cluster printed.
func (c *Cluster) Logs(lines int) string {
	all := append([]*Program{c.etcd, c.api}, c.others...)
	for _, n := range c.nodes {
		all = append(all, n.init)
	}
	return logs(lines, all...)
}

// SetResolverFaults changes how CoreDNS's upstream resolver answers.
func (c *Cluster) SetResolverFaults(f testbed.Faults) error { return c.external.SetFaults(f) }

// Close stops the cluster.
func (c *Cluster) Close() error {
	var errs []error
	for _, n := range c.nodes {
		errs = append(errs, n.PowerOff())
	}
	// Stop clients before servers, to keep connection errors out of the logs.
	for _, p := range append(c.others, c.api, c.etcd) {
		if p != nil {
			p.Kill()
		}
	}
	if c.external != nil {
		errs = append(errs, c.external.Close())
	}
	for _, ns := range []*testbed.Namespace{c.internet, c.controlPlane, c.fabric} {
		if ns != nil {
			errs = append(errs, ns.Close())
		}
	}
	return errors.Join(append(errs, os.RemoveAll(c.dir))...)
}

//go:build linux

package testbed

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"strings"
	"syscall"
	"time"

	"github.com/miekg/dns"
)

// KubeadmCorefile is the Corefile that kubeadm installs.
const KubeadmCorefile = `.:53 {
    errors
    health {
       lameduck 5s
    }
    ready
    kubernetes cluster.local in-addr.arpa ip6.arpa {
       pods insecure
       fallthrough in-addr.arpa ip6.arpa
       ttl 30
    }
    prometheus :9153
    forward . /etc/resolv.conf {
       max_concurrent 1000
    }
    cache 30 {
       disable success cluster.local
       disable denial cluster.local
    }
    loop
    reload
    loadbalance
}
`

const coreDNSStartTimeout = 2 * time.Minute

// corefilePath is the key of the Corefile in [Command.Files], for both CoreDNS and dnsguard.
const corefilePath = "etc/coredns/Corefile"

// NodeResolvConf returns a resolv.conf with only the given nameservers.
func NodeResolvConf(nameservers ...netip.Addr) string {
	var text strings.Builder
	for _, addr := range nameservers {
		fmt.Fprintln(&text, "nameserver", addr)
	}
	return text.String()
}

// MountCorefile atomically replaces the Corefile of a CoreDNS or dnsguard process, as kubelet does.
func (p *Process) MountCorefile(corefile string) error {
	path := p.ScratchPath(corefilePath)
	return errors.Join(os.WriteFile(path+".new", []byte(corefile), 0o600), os.Rename(path+".new", path))
}

// DNSPod is a pod that serves DNS on port 53. Either Server or CoreDNS is set.
type DNSPod struct {
	*Pod
	Server  *DNSServer
	CoreDNS *CoreDNS
}

// CoreDNS is a CoreDNS process and a capture of the queries sent to its pod.
type CoreDNS struct {
	*Process
	*Capture
	Log *LogBuffer

	pod     *Pod
	command Command
}

// AddCoreDNS adds a pod that runs the CoreDNS binary exe with an unmodified
// Corefile, and waits until it responds. The kubernetes plugin finds tb.API through
// the in-cluster configuration, and /etc/resolv.conf names the given resolvers. The
// pod receives Service traffic once it is passed to [Service.SetEndpoints].
func (tb *Testbed) AddCoreDNS(
	ctx context.Context, name, exe, corefile string, resolvers ...netip.Addr,
) (*DNSPod, error) {
	p, err := tb.AddPod(name)
	if err != nil {
		return nil, err
	}
	return tb.serveCoreDNS(ctx, p, exe, corefile, resolvers...)
}

func (tb *Testbed) serveCoreDNS(
	ctx context.Context, p *Pod, exe, corefile string, resolvers ...netip.Addr,
) (*DNSPod, error) {
	c, err := p.StartCoreDNS(ctx, exe, corefile, resolvers...)
	if err != nil {
		return nil, err
	}
	c.Capture, err = NewCapture(p)
	if err != nil {
		return nil, err
	}
	d := &DNSPod{Pod: p, CoreDNS: c}
	tb.dns = append(tb.dns, d)
	return d, nil
}

// StartCoreDNS is like [Testbed.AddCoreDNS] for an existing pod, and captures nothing.
func (p *Pod) StartCoreDNS(ctx context.Context, exe, corefile string, resolvers ...netip.Addr) (*CoreDNS, error) {
	ca, err := p.tb.API.Listen(p.Namespace)
	if err != nil {
		return nil, err
	}
	apiHost, apiPort, _ := net.SplitHostPort(APIAddress)
	c := &CoreDNS{Log: new(LogBuffer), pod: p}
	c.command = Command{
		Path:   exe,
		Args:   []string{"-conf", "/etc/coredns/Corefile"},
		Stdout: c.Log,
		Stderr: c.Log,
		Env:    []string{"KUBERNETES_SERVICE_HOST=" + apiHost, "KUBERNETES_SERVICE_PORT=" + apiPort},
		Files: map[string][]byte{
			corefilePath:      []byte(corefile),
			"etc/resolv.conf": []byte(NodeResolvConf(resolvers...)),
			"secrets/kubernetes.io/serviceaccount/token":  []byte(CoreDNSUser),
			"secrets/kubernetes.io/serviceaccount/ca.crt": ca,
		},
	}
	if err := c.start(ctx); err != nil {
		return nil, err
	}
	return c, nil
}

// start starts a process and waits until it responds.
func (c *CoreDNS) start(ctx context.Context) error {
	process, err := c.pod.Start(c.command)
	if err != nil {
		return err
	}
	c.Process = process
	ctx, cancel := context.WithTimeout(ctx, coreDNSStartTimeout)
	defer cancel()
	err = c.Await(ctx, func() error {
		_, err := Query(ctx, c.pod.Namespace, "tcp", c.pod.Endpoints()[0], "cluster.local.", dns.TypeSOA)
		return err
	})
	if err != nil {
		return fmt.Errorf("start CoreDNS in pod %s: %w\n%s", c.pod.Name, err, c.Log)
	}
	return nil
}

// Reload gives CoreDNS another Corefile, also for later restarts, and waits until it serves with
// it.
func (c *CoreDNS) Reload(ctx context.Context, corefile string) error {
	reloads := func() int { return strings.Count(c.Log.String(), "Reloading complete") }
	before := reloads()
	c.command.Files[corefilePath] = []byte(corefile)
	if err := errors.Join(c.MountCorefile(corefile), c.Signal(syscall.SIGUSR1)); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, coreDNSStartTimeout)
	defer cancel()
	return c.Await(ctx, func() error {
		if reloads() > before {
			return nil
		}
		pending := fmt.Errorf("CoreDNS in pod %s has not reloaded:\n%s", c.pod.Name, c.Log)
		return errors.Join(pending, c.wake(ctx, "udp"), c.wake(ctx, "tcp"))
	})
}

// wake sends CoreDNS one byte from inside its pod, which is no query and is not captured.
//
// A reload hands the sockets to a new server, and [net.FilePacketConn] and [net.FileListener] make
// them blocking for a moment. If the old server reads or accepts just then, the reload cannot stop
// that server until a packet arrives. Unlike a real CoreDNS, a test's may never get one.
func (c *CoreDNS) wake(ctx context.Context, network string) error {
	conn, err := c.pod.Dial(ctx, network, c.pod.Endpoints()[0].String())
	if err != nil {
		return err
	}
	_, err = conn.Write([]byte{0})
	return errors.Join(err, conn.Close())
}

// RestartUnsynced restarts CoreDNS in its pod while it cannot reach the API server, and waits until
// it responds. Its port is closed for the kubernetes plugin's startup_timeout, by default 5 s. It
// then forwards external names as usual, but answers SERVFAIL for the names of Services and pods.
//
// The pod remains an endpoint, since kubelet could not report that it is unready either.
func (c *CoreDNS) RestartUnsynced(ctx context.Context) error {
	c.Kill()
	c.pod.tb.API.Disconnect(c.pod.Namespace)
	return c.start(ctx)
}

// RestartSynced undoes RestartUnsynced. [APIServer.Listen] does so without a restart, but only
// after the backoff of client-go, which takes up to a minute.
func (c *CoreDNS) RestartSynced(ctx context.Context) error {
	c.Kill()
	if _, err := c.pod.tb.API.Listen(c.pod.Namespace); err != nil {
		return err
	}
	return c.start(ctx)
}

// Hang makes the server unresponsive. Its sockets stay open, so TCP handshakes
// succeed and clients get no ICMP error.
func (d *DNSPod) Hang() error {
	if d.CoreDNS != nil {
		return d.CoreDNS.Suspend()
	}
	return d.Server.SetFaults(Faults{Unresponsive: true})
}

// Resume undoes Hang.
func (d *DNSPod) Resume() error {
	if d.CoreDNS != nil {
		return d.CoreDNS.Signal(syscall.SIGCONT)
	}
	return d.Server.SetFaults(Faults{})
}

// Kill simulates a power loss of the pod's node. The veth is removed before the
// server stops, so clients time out and get no ICMP error or TCP reset.
func (d *DNSPod) Kill() error {
	return errors.Join(d.Unplug(), d.Crash())
}

// Crash stops the server but leaves the pod connected, so clients are refused.
func (d *DNSPod) Crash() error {
	if d.CoreDNS != nil {
		d.CoreDNS.Kill()
		return nil
	}
	return d.Server.Close()
}

// Counts returns how many queries the pod has received for each question.
func (d *DNSPod) Counts() (map[Question]int, error) {
	if d.Server != nil {
		return d.Server.Counts(), nil
	}
	queries, err := d.CoreDNS.Queries()
	counts := map[Question]int{}
	for _, q := range queries {
		counts[q.Question]++
	}
	return counts, err
}

// Endpoints returns the endpoints of all given pods, for [Service.SetEndpoints].
func Endpoints(pods ...*DNSPod) []netip.AddrPort {
	var eps []netip.AddrPort
	for _, p := range pods {
		eps = append(eps, p.Endpoints()...)
	}
	return eps
}

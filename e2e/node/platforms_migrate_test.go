//go:build linux && system

// The advice of kubectl dnsguard migrate, as an operator follows it.

package node

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	gocmp "github.com/google/go-cmp/cmp"
	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// A setUp is a customized NodeLocal DNSCache. $STUB stands for the address of a second resolver.
type setUp struct {
	platform string                       // whose Corefile CoreDNS has; kubeadm's by default
	root     string                       // more lines in NodeLocal's block for "."
	blocks   string                       // more server blocks of NodeLocal
	byHand   func(corefile string) string // follows advice that is not a diff
	// indirect means that external names will go through CoreDNS, as migrate must say.
	indirect bool
}

const nodeLocalTemplate = `cluster.local:53 in-addr.arpa:53 ip6.arpa:53 {
    cache 30
    forward . $KUBE_DNS {
        force_tcp
    }
}
.:53 {
    cache 30
    %s
    forward . /etc/resolv.conf
}
%s
`

const migrationObjects = `kind: List
items:
- {kind: ConfigMap, metadata: {name: coredns, namespace: kube-system}, data: {Corefile: %q, NodeHosts: ""}}
- {kind: ConfigMap, metadata: {name: node-local-dns, namespace: kube-system}, data: {Corefile: %q}}
- {kind: Service, metadata: {name: kube-dns, namespace: kube-system}, spec: {clusterIP: 10.96.0.10, selector: {k8s-app: kube-dns}}}
- {kind: Service, metadata: {name: kube-dns-upstream, namespace: kube-system}, spec: {clusterIP: %v, selector: {k8s-app: kube-dns}}}
- apiVersion: apps/v1
  kind: DaemonSet
  metadata: {name: node-local-dns, namespace: kube-system}
  spec: {template: {spec: {containers: [args: [-localip, 169.254.20.10]], volumes: [configMap: {name: node-local-dns}]}}}
`

const (
	// zonalName resolves to the asker's address, as an EFS name depends on the asker's availability zone.
	zonalName = "fs.efs.example."
	// aksBlockedName is denied by a template in the Corefile of AKS, which NodeLocal's clients do not meet.
	aksBlockedName = "a.reddog.microsoft.com."
)

func TestMigrate(t *testing.T) {
	t.Parallel()
	const (
		hosts  = "hosts {\n10.9.9.9 db.corp.example\nfallthrough\n}"
		noAAAA = "template ANY AAAA {\nrcode NOERROR\n}"
	)
	for name, s := range map[string]setUp{
		"published manifest":        {},
		"AKS, with log":             {platform: "aks", root: "log"},
		"stub zones":                {platform: "rke2", blocks: "corp.example 10.9.0.0/16 {\nforward . $STUB {\nforce_tcp\n}\n}"},
		"second forward":            {platform: "eks", root: "forward corp.example $STUB"},
		"stub zone local":           {blocks: "local {\nforward . $STUB\n}"},
		"hosts":                     {root: hosts},
		"k3s, hosts in both":        {platform: "k3s", root: hosts},
		"zone of hosts":             {blocks: "corp.example {\nhosts {\n10.9.9.9 db.corp.example\n}\n}"},
		"blocked zone":              {root: "template ANY ANY corp.example {\nrcode NXDOMAIN\n}"},
		"rewrite to a Service":      {blocks: "corp.example {\nrewrite name db.corp.example db.pay.svc.cluster.local\nforward . $KUBE_DNS\n}"},
		"hosts for a known address": {root: strings.Replace(hosts, "10.9.9.9", "10.9.0.1", 1)},
		"rewritten suffix":          {blocks: "corp.example {\nrewrite name suffix .corp.example .pay.svc.cluster.local answer auto\nforward . $KUBE_DNS\n}"},
		"no external AAAA": {root: noAAAA, indirect: true, byHand: func(corefile string) string {
			cluster := strings.Replace(corefile, ".:53", "cluster.local:53 in-addr.arpa:53 ip6.arpa:53", 1)
			return cluster + ".:53 {\n" + noAAAA + "\nforward . /etc/resolv.conf\n}\n"
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s.test(t)
		})
	}
}

// test compares what a pod gets from NodeLocal, from dnsguard, and while dnsguard fails open.
func (s setUp) test(t *testing.T) {
	stock, err := os.ReadFile(filepath.Join(root, "internal/corefile/testdata", cmp.Or(s.platform, "kubeadm")))
	must(t, err)
	n := newCoreDNSNodeWithoutPods(t, string(stock))
	must(t, n.external.Crash())
	serveAnyName(t, n.external.Pod)
	n.resolvConf = fmt.Sprintln("nameserver", n.external.IP4)
	stub := n.addPod("default/stub")
	serveAnyName(t, stub)

	oldCoreDNS := n.addCoreDNS("old")
	addresses := strings.NewReplacer("$STUB", stub.IP4.String(), "$KUBE_DNS", oldCoreDNS.IP4.String())
	corefile := addresses.Replace(fmt.Sprintf(nodeLocalTemplate, s.root, s.blocks))
	n.addNodeLocalInterface("nodelocaldns")
	nodeLocal := n.startNodeCache(corefile)
	want := n.migrationAnswers()

	config, advice, err := n.migrate(corefile, oldCoreDNS.IP4)
	if err != nil {
		n.corefile = s.follow(t, advice, n.corefile)
		if config, advice, err = n.migrate(corefile, oldCoreDNS.IP4); err != nil {
			t.Fatalf("after following the advice: %v\n%s\n%s", err, advice, n.corefile)
		}
	}
	if strings.Contains(advice, `["."] will go through CoreDNS`) != s.indirect {
		t.Errorf("want a note on external names only if they go through CoreDNS:\n%s", advice)
	}
	n.dns = []*testbed.DNSPod{n.addCoreDNS("new")}
	n.setEndpoints(n.dns...)
	n.tearDownNodeLocal(nodeLocal)
	d := n.start("a", config)

	fromCoreDNS := n.dns[0].IP4.String()
	if s.indirect {
		want[zonalName] = fromCoreDNS
	}
	d.awaitKernelHit(func() { must(t, n.query(n.pod.Namespace, "udp", linkLocal4, cartService)) })
	if diff := gocmp.Diff(want, n.migrationAnswers()); diff != "" {
		t.Errorf("answers (-NodeLocal +dnsguard):\n%s\n%s", diff, config)
	}

	d.stop()
	want[zonalName] = fromCoreDNS
	if s.platform == "aks" {
		want[aksBlockedName] = "EAI_NONAME"
	}
	if diff := gocmp.Diff(want, n.migrationAnswers()); diff != "" {
		t.Errorf("answers (-NodeLocal +failing open):\n%s\n%s", diff, n.corefile)
	}
}

// follow returns CoreDNS's Corefile with the advice applied.
func (s setUp) follow(t *testing.T, advice, corefile string) string {
	t.Helper()
	if s.byHand != nil {
		return s.byHand(corefile)
	}
	apply := exec.CommandContext(t.Context(), "git", "apply")
	apply.Dir = t.TempDir()
	apply.Stdin = strings.NewReader(advice)
	file := filepath.Join(apply.Dir, "Corefile")
	must(t, os.WriteFile(file, []byte(corefile), 0o600))
	if out, err := apply.CombinedOutput(); err != nil {
		t.Fatalf("git apply: %v: %s\n%s", err, out, advice)
	}
	text, err := os.ReadFile(file)
	must(t, err)
	return string(text)
}

// migrate runs the command for n.corefile and NodeLocal's. upstream is how NodeLocal addresses kube-dns.
func (n *node) migrate(nodeLocal string, upstream netip.Addr) (config, advice string, err error) {
	n.t.Helper()
	plugin := buildOnce(n.t, "plugin", func(ctx context.Context) (string, error) {
		exe := filepath.Join(buildDir, "kubectl-dnsguard")
		build := exec.CommandContext(ctx, "go", "build", "-buildvcs=false", "-ldflags=-s -w", "-o", exe, root+"/cmd/kubectl-dnsguard")
		build.Stderr = os.Stderr
		return exe, build.Run()
	})
	var stderr strings.Builder
	cmd := exec.CommandContext(n.t.Context(), plugin, "migrate", "--from", "-")
	cmd.Stdin = strings.NewReader(fmt.Sprintf(migrationObjects, n.corefile, nodeLocal, upstream))
	cmd.Stderr = &stderr
	stdout, err := cmd.Output()
	return string(stdout), stderr.String(), err
}

// migrationAnswers returns what glibc gets for the names that the set-ups affect, and one PTR record.
func (n *node) migrationAnswers() map[string]string {
	n.t.Helper()
	answers := map[string]string{}
	for _, name := range []string{"echo", "db.pay", "www.example.com", "db.corp.example", "www.corp.example", "nas.local", zonalName, aksBlockedName} {
		answers[name] = n.getaddrinfo(testbed.Glibc, n.pod.Namespace, linkLocal4, name)
	}
	ptr := dns.Question{Name: "1.0.9.10.in-addr.arpa.", Qtype: dns.TypePTR, Qclass: dns.ClassINET}
	answers[ptr.Name] = fmt.Sprint(n.describeResponse("udp", linkLocal4, ptr))
	return answers
}

// serveAnyName runs a resolver that answers with its own addresses, so that an answer shows its source.
func serveAnyName(t *testing.T, pod *testbed.Pod) {
	t.Helper()
	serveDNS(t, pod.Namespace, pod.Endpoints()[0], dns.HandlerFunc(func(w dns.ResponseWriter, query *dns.Msg) {
		q := query.Question[0]
		data := map[uint16]string{dns.TypeA: pod.IP4.String(), dns.TypeAAAA: "2001:db8::1", dns.TypePTR: pod.Name + "."}
		if q.Name == zonalName {
			asker, _, _ := net.SplitHostPort(w.RemoteAddr().String())
			data = map[uint16]string{dns.TypeA: asker}
		}
		reply := new(dns.Msg).SetReply(query)
		reply.RecursionAvailable = true
		if text, ok := data[q.Qtype]; ok {
			rr, err := dns.NewRR(fmt.Sprintln(q.Name, 30, dns.Type(q.Qtype), text))
			if err != nil {
				t.Error(err)
				return
			}
			reply.Answer = []dns.RR{rr}
		}
		w.WriteMsg(reply)
	}))
}

// An obsolete stub zone must stop the rollout while NodeLocal still serves.
func TestObsoleteStubZone(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.addNodeLocal("nodelocaldns")()
	gone := n.addPod("default/gone")
	d := n.launch("a", append(intercepting(n), fmt.Sprintf("upstreams: [{zones: [old.example], servers: [%v]}]", gone.IP4))...)
	defer d.stop()
	d.awaitState("serving")
	if body := d.get("/readyz"); strings.HasPrefix(body, "ok") || !strings.Contains(body, "for old.example") {
		t.Errorf("want an unready daemon that names the zone: %s", body)
	}
	n.expectNodeLocal("unready", n.clientPaths())
}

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
	"regexp"
	"strings"
	"testing"

	gocmp "github.com/google/go-cmp/cmp"
	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// A setUp is a customized NodeLocal DNSCache. $STUB stands for the address of a second resolver.
type setUp struct {
	platform string // whose Corefile CoreDNS has; kubeadm's by default
	root     string // more lines in NodeLocal's block for "."
	blocks   string // more server blocks of NodeLocal
	// move adds the lines that only NodeLocal has to CoreDNS's Corefile, as an operator would.
	move func(corefile, lines string) string
	// indirect means that those lines are for all external names, and not only for corp.example.
	indirect bool
}

func intoRootBlock(corefile, lines string) string {
	return strings.Replace(corefile, "errors", "errors\n"+lines, 1)
}

func intoNewBlock(corefile, lines string) string {
	return corefile + "corp.example:53 {\n" + lines + "\nforward . /etc/resolv.conf\n}\n"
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
	// zonalName resolves to the asker's address, as an EFS name depends on the asker's availability
	// zone.
	zonalName = "fs.efs.example."
	// aksBlockedName is denied by a template in the Corefile of AKS, which NodeLocal hides.
	aksBlockedName = "a.reddog.microsoft.com."
)

func TestMigrateKeepsAnswers(t *testing.T) {
	t.Parallel()
	const (
		hosts  = "hosts {\n10.9.9.9 db.corp.example\nfallthrough\n}"
		noAAAA = "template ANY AAAA {\nrcode NOERROR\n}"
	)
	for name, s := range map[string]setUp{
		"published manifest": {},
		"force_tcp":          {root: "forward . /etc/resolv.conf {\nforce_tcp\n}"},
		"AKS, with log":      {platform: "aks", root: "log"},
		"stub zones":         {platform: "rke2", blocks: "corp.example 10.9.0.0/16 {\nforward . $STUB {\nforce_tcp\n}\n}"},
		"second forward":     {platform: "eks", root: "forward corp.example $STUB"},
		"stub zone local":    {blocks: "local {\nforward . $STUB\n}"},
		"hosts":              {root: hosts, move: intoRootBlock},
		"k3s, hosts in both": {platform: "k3s", root: hosts, move: intoNewBlock},
		"zone of hosts":      {blocks: "corp.example {\nhosts {\n10.9.9.9 db.corp.example\n}\n}", move: intoNewBlock},
		"blocked zone":       {root: "template ANY ANY corp.example {\nrcode NXDOMAIN\n}", move: intoRootBlock},
		"rewrite to a Service": {
			blocks: "corp.example {\nrewrite name db.corp.example db.pay.svc.cluster.local\nforward . $KUBE_DNS\n}",
			move:   intoRootBlock,
		},
		"rewritten suffix": {
			blocks: "corp.example {\nrewrite name suffix .corp.example .pay.svc.cluster.local answer auto\nforward . $KUBE_DNS\n}",
			move:   intoRootBlock,
		},
		"no external AAAA": {root: noAAAA, indirect: true, move: func(corefile, lines string) string {
			cluster := strings.Replace(corefile, ".:53", "cluster.local:53 in-addr.arpa:53 ip6.arpa:53", 1)
			return cluster + ".:53 {\n" + lines + "\nforward . /etc/resolv.conf\n}\n"
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s.test(t)
		})
	}
}

// newMigratingNode returns a node without DNS pods, whose two resolvers answer every name.
func newMigratingNode(t *testing.T) (n *node, stub netip.Addr) {
	t.Helper()
	n = newCoreDNSNodeWithoutPods(t, "")
	must(t, n.external.Crash())
	serveAnyName(t, n.external.Pod)
	n.setNameservers(n.external.IP4)
	pod := n.addPod("default/stub")
	serveAnyName(t, pod)
	return n, pod.IP4
}

// test compares what a pod gets from NodeLocal, from dnsguard, and while dnsguard fails open.
func (s setUp) test(t *testing.T) {
	stock, err := os.ReadFile(filepath.Join(root, "internal/corefile/testdata", cmp.Or(s.platform, "kubeadm")))
	must(t, err)
	n, stub := newMigratingNode(t)
	n.corefile = string(stock)
	n.dns = []*testbed.DNSPod{n.addCoreDNS("dns")}
	n.setEndpoints(n.dns...)
	coreDNS := n.dns[0].IP4.String()

	addresses := strings.NewReplacer("$STUB", stub.String(), "$KUBE_DNS", coreDNS)
	corefile := addresses.Replace(fmt.Sprintf(nodeLocalTemplate, s.root, s.blocks))
	n.addNodeLocalInterface("nodelocaldns")
	nodeLocal := n.startNodeCache(corefile)
	want := n.migrationAnswers(linkLocal4)
	expect := func(when string) {
		t.Helper()
		for _, server := range []netip.AddrPort{linkLocal4, clusterIP4} {
			if diff := gocmp.Diff(want, n.migrationAnswers(server)); diff != "" {
				t.Errorf("answers at %v (-NodeLocal +%s):\n%s\n%s", server, when, diff, n.corefile)
			}
		}
	}

	if _, advice, err := n.migrate(corefile); err != nil {
		n.corefile = s.follow(advice, n.corefile)
		n.reloadCoreDNS(n.corefile)
	}
	if s.move != nil {
		corefile = addresses.Replace(fmt.Sprintf(nodeLocalTemplate, "", "corp.example {\nforward . $KUBE_DNS\n}"))
		if s.indirect {
			corefile = addresses.Replace(". {\ncache 30\nforward . $KUBE_DNS\n}")
			want[zonalName] = coreDNS
		}
		nodeLocal.Kill()
		nodeLocal = n.startNodeCache(corefile)
		expect("after the move")
	}
	config, advice, err := n.migrate(corefile, "--accept-coredns-rules")
	if err != nil {
		t.Fatalf("after following the advice: %v\n%s\n%s", err, advice, n.corefile)
	}
	if s.platform == "aks" && strings.Contains(advice, "do not apply to NodeLocal's clients today") {
		want[aksBlockedName] = "EAI_NONAME"
	}

	n.tearDownNodeLocal(nodeLocal)
	d := n.start("a", config)
	if s.platform == "k3s" {
		must(t, os.WriteFile(d.proc.ScratchPath("etc/coredns/NodeHosts"), nil, 0o600))
		d.awaitLog("applied a change", "Corefile")
	}
	for _, server := range []netip.AddrPort{linkLocal4, clusterIP4} {
		d.awaitKernelHit(func() { must(t, n.query(n.pod.Namespace, "udp", server, cartService)) })
	}
	expect("dnsguard")

	d.stop()
	want[zonalName] = coreDNS
	expect("failing open")
}

var zonesToAdd = regexp.MustCompile(`First add (.*) to the zones of CoreDNS's existing block`)

// follow returns CoreDNS's Corefile with the lines that the advice prints.
func (s setUp) follow(advice, corefile string) string {
	for _, problem := range strings.Split(advice, "\nproblem: ")[1:] {
		text, rest, _ := strings.Cut(problem, "\n\n")
		lines, _, _ := strings.Cut(rest, "\n\n")
		if m := zonesToAdd.FindStringSubmatch(text); m != nil {
			corefile = m[1] + " " + corefile
		}
		switch {
		case strings.Contains(text, "Give CoreDNS this server block"):
			corefile += lines + "\n"
		case strings.Contains(text, "Give CoreDNS these lines"):
			corefile = s.move(corefile, lines)
		}
	}
	return corefile
}

// As on Kubespray, NodeLocal has only its link-local address, so clients of the ClusterIP meet
// CoreDNS's rules.
func TestMigrateKeepsCoreDNSRules(t *testing.T) {
	t.Parallel()
	n, stub := newMigratingNode(t)
	n.corefile = withPlugin(`hosts {
			10.9.9.9 nas.local
			fallthrough
		}
		rewrite name www.example.com db.pay.svc.cluster.local
		template ANY ANY reddog.microsoft.com {
			rcode NXDOMAIN
		}`) + fmt.Sprintf("corp.example {\nforward . %v\n}\n", stub)
	n.dns = []*testbed.DNSPod{n.addCoreDNS("dns")}
	n.setEndpoints(n.dns...)
	corefile := strings.ReplaceAll(fmt.Sprintf(nodeLocalTemplate, "", ""), "$KUBE_DNS", n.dns[0].IP4.String())
	n.addNodeLocalInterface("nodelocaldns")
	n.runIP("address delete %v/32 dev nodelocaldns", clusterIP4.Addr())
	nodeLocal := n.startNodeCache(corefile)
	want := n.migrationAnswers(clusterIP4)
	want[zonalName] = n.migrationAnswers(linkLocal4)[zonalName] // it has no rule, so it is resolved for this node

	if _, advice, err := n.migrate(corefile); err == nil || !containsAll(advice, []string{": hosts", ": rewrite name", ": template ANY ANY", "the zone corp.example"}) {
		t.Errorf("got the error %v, want one that lists the four rules:\n%s", err, advice)
	}
	config, advice, err := n.migrate(corefile, "--accept-coredns-rules")
	if err != nil {
		t.Fatalf("%v\n%s", err, advice)
	}
	n.tearDownNodeLocal(nodeLocal)
	d := n.start("a", config)
	defer d.stop()

	for _, server := range []netip.AddrPort{clusterIP4, linkLocal4} {
		d.awaitKernelHit(func() { must(t, n.query(n.pod.Namespace, "udp", server, cartService)) })
		if diff := gocmp.Diff(want, n.migrationAnswers(server)); diff != "" {
			t.Errorf("answers at %v (-CoreDNS +dnsguard):\n%s", server, diff)
		}
	}
}

// NodeLocal keeps the resolver's order. dnsguard rotates, except in a zone that is set up as the
// advice says.
func TestMigrateRotatesLikeCoreDNS(t *testing.T) {
	t.Parallel()
	n := newDirectNode(t, testbed.KubeadmCorefile+"ordered.test {\ncache 30\nforward . /etc/resolv.conf\n}\n")
	n.publish("$GENERATE 1-4 rotated 30 A 192.0.2.$\n$GENERATE 1-4 ordered 30 A 192.0.2.$")
	nodeLocal := strings.ReplaceAll(fmt.Sprintf(nodeLocalTemplate, "", ""), "$KUBE_DNS", n.dns[0].IP4.String())
	config, advice, err := n.migrate(nodeLocal, "--accept-coredns-rules")
	if err != nil || !strings.Contains(advice, "give it a server block without") {
		t.Fatalf("got the error %v and this advice:\n%s", err, advice)
	}
	d := n.start("a", config)
	defer d.stop()
	d.awaitKernelHit(func() { must(t, n.query(n.pod.Namespace, "udp", linkLocal4, cartService)) })

	for name, want := range map[string]int{"rotated.test.": 4, "ordered.test.": 1} {
		first := map[string]int{}
		for range 200 {
			first[dns.Field(n.reply("udp", linkLocal4, name, dns.TypeA).Answer[0], 1)]++
		}
		if len(first) != want {
			t.Errorf("%s: these addresses came first: %v; want %d of them", name, first, want)
		}
		if asked := n.count(name, dns.TypeA); asked > extraQueries {
			t.Errorf("CoreDNS got %d queries for %s", asked, name)
		}
	}
}

// migrate runs the command for n.corefile and NodeLocal's, which addresses kube-dns by its first
// pod.
func (n *node) migrate(nodeLocal string, flags ...string) (config, advice string, err error) {
	n.t.Helper()
	plugin := buildOnce(n.t, "plugin", func(ctx context.Context) (string, error) {
		exe := filepath.Join(buildDir, "kubectl-dnsguard")
		build := exec.CommandContext(ctx, "go", "build", "-buildvcs=false", "-ldflags=-s -w", "-o", exe, root+"/cmd/kubectl-dnsguard")
		build.Stderr = os.Stderr
		return exe, build.Run()
	})
	var stderr strings.Builder
	cmd := exec.CommandContext(n.t.Context(), plugin, append([]string{"migrate", "--from", "-"}, flags...)...)
	cmd.Stdin = strings.NewReader(fmt.Sprintf(migrationObjects, n.corefile, nodeLocal, n.dns[0].IP4))
	cmd.Stderr = &stderr
	stdout, err := cmd.Output()
	return string(stdout), stderr.String(), err
}

// migrationAnswers returns what glibc and musl get for the names that the set-ups affect, and one
// PTR record.
func (n *node) migrationAnswers(server netip.AddrPort) map[string]string {
	n.t.Helper()
	answers := map[string]string{}
	for _, name := range []string{"echo", "db.pay", "www.example.com", "db.corp.example", "www.corp.example", "nas.local", zonalName, aksBlockedName} {
		answers[name] = n.getaddrinfo(testbed.Glibc, n.pod.Namespace, server, name)
		if musl := n.getaddrinfo(testbed.Musl, n.pod.Namespace, server, name); musl != answers[name] {
			answers[name] += ", but with musl " + musl
		}
	}
	ptr := dns.Question{Name: "1.0.9.10.in-addr.arpa.", Qtype: dns.TypePTR, Qclass: dns.ClassINET}
	answers[ptr.Name] = fmt.Sprint(n.describeResponse("udp", server, ptr))
	return answers
}

// serveAnyName runs a resolver that answers with its own addresses, so that an answer shows its
// source.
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

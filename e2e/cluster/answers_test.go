//go:build linux && long

package cluster

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/kubelab"
	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// TestAnswers compares the answers with the control's: from pods and the host, over
// both transports and families, and through glibc with kubelet's resolv.conf.
func TestAnswers(t *testing.T) {
	w := sharedFixture(t)
	queries := 0
	for _, server := range []netip.AddrPort{kubelab.DNS4, kubelab.DNS6} {
		for _, network := range []string{"udp", "tcp"} {
			for _, q := range []struct {
				name  string
				qtype uint16
			}{
				{apiName, dns.TypeA},
				{"kube-dns.kube-system.svc.cluster.local.", dns.TypeAAAA},
				{"_dns._udp.kube-dns.kube-system.svc.cluster.local.", dns.TypeSRV},
				{"www.example.com.", dns.TypeA},
				{"text.example.com.", dns.TypeTXT}, // does not fit a datagram
				{"missing.default.svc.cluster.local.", dns.TypeA},
			} {
				queries++
				for _, place := range []string{"pod", "node"} {
					with := w.answer(w.with, place, network, server, q.name, q.qtype)
					without := w.answer(w.without, place, network, server, q.name, q.qtype)
					if with != without {
						t.Errorf("%s querying %v over %s for %s: with dnsguard %q, without %q", place, server, network, q.name, with, without)
					}
				}
			}
		}
	}
	names := []string{
		"kubernetes", "kubernetes.default", "kubernetes.default.svc", "kubernetes.default.svc.cluster.local",
		"kube-dns.kube-system", "www.example.com", "v4only.example.com", "www.example.com.",
		"missing", "missing.default", "missing.example.com",
	}
	for _, name := range names {
		with, without := w.getent(w.with, name), w.getent(w.without, name)
		if with != without || strings.HasPrefix(name, "missing") != (without == "") {
			t.Errorf("%s: with dnsguard %q, without %q", name, with, without)
		}
	}
	t.Logf("compared %d queries from pod and host, and %d glibc lookups", queries, len(names))
}

// answer sends a query from the pod or the host and returns the rcode, TC bit and
// record data.
func (w *fixture) answer(n *node, place, network string, server netip.AddrPort, name string, qtype uint16) string {
	w.t.Helper()
	ns := n.pod
	if place == "node" {
		ns = n.Namespace
	}
	ctx, cancel := context.WithTimeout(w.t.Context(), 5*time.Second)
	defer cancel()
	m, err := testbed.Query(ctx, ns, network, server, name, qtype)
	if err != nil {
		w.t.Errorf("%s on %s querying %v over %s for %s: %v", place, n.Name, server, network, name, err)
		return ""
	}
	data := []string{dns.RcodeToString[m.Rcode], fmt.Sprint(m.Truncated)}
	for _, r := range m.Answer {
		data = append(data, r.String()[len(r.Header().String()):])
	}
	slices.Sort(data)
	return strings.Join(data, " ")
}

// getent resolves a name with glibc in the client pod and returns the addresses.
func (w *fixture) getent(n *node, name string) string {
	w.t.Helper()
	config, err := os.ReadFile(fmt.Sprintf("/proc/%d/root/etc/resolv.conf", w.process(n, "app=client")))
	w.must(err)
	const script = `mount --bind /run/resolv.conf /etc/resolv.conf && ` +
		`mount --bind /run/nsswitch.conf /etc/nsswitch.conf && ` +
		`exec getent ahosts "$0"`
	out := new(kubelab.Log)
	stderr := new(kubelab.Log)
	p, err := n.pod.Start(testbed.Command{
		Path:   "/bin/sh",
		Args:   []string{"-c", script, name},
		Stdout: out,
		Stderr: stderr,
		Files:  map[string][]byte{"resolv.conf": config, "nsswitch.conf": []byte("hosts: dns\n")},
	})
	w.must(err)
	<-p.Done()
	if stderr.String() != "" { // getent does not write to stderr
		w.t.Fatalf("getent %s: %v: %s", name, p.Err(), stderr)
	}

	var all []string
	for line := range strings.Lines(out.String()) {
		if f := strings.Fields(line); len(f) > 0 {
			all = append(all, f[0])
		}
	}
	slices.Sort(all)
	return strings.Join(slices.Compact(all), " ")
}

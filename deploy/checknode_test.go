//go:build linux

package deploy

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// fakeKubectl stands in for a healthy cluster with Cilium, which the test cluster cannot run. Each
// object is a file. It runs the test's own case patterns before the default ones.
const fakeKubectl = `#!/bin/sh
echo "$*" >>calls
# The script runs ten lookups at once, which print a line each.
ten() { for i in 0 1 2 3 4 5 6 7 8 9; do echo "$1"; done; }
address() { ten "Server: 10.96.0.10 Address: 10.96.0.10:53 Name: x Address: ${1:-10.96.1.1}"; }
rcode() { ten "Server: 10.96.0.10 Address: 10.96.0.10:53 ** server can't find x: $1"; }
lost() { ten ';; connection timed out; no servers could be reached'; }
row() { printf '  "namespace": "%s",\n  "workload": "%s",\n  "queries": %d,\n  "cacheHits": %d,\n' "$1" "$2" "$3" "${4:-$3}"; }
hits() { echo $((10 * $(grep -c "exec $1 " calls))); }
ours=$(sed -n 's/.*--namespace \(dnsguard-check-[^ ]*\).*/\1/p' calls | sed -n 1p)
case "$*" in
PATTERNS
"config current-context") echo production ;;
*"auth can-i"*) echo yes ;;
*"get --raw /apis/cilium.io/v2") echo '{"name": "ciliumnetworkpolicies"}' ;;
"dnsguard status"*) printf '  "state": "serving",\n  "clusterDomain": "cluster.local",\n  "ebpfDataplane": "Cilium",\n' ;;
*"get pods"*) echo 'control 10.244.0.4 fd00::4 served 10.244.0.5 fd00::5' ;;
"dnsguard top"*) row "$ours" served "$(hits served)"; row "$ours" neighbour "$(hits neighbour)" ;;
*"create -f -") touch "$(sed -n 's/^metadata: {name: \([a-z]*\).*/\1/p')" ;;
*" delete service "* | *" delete networkpolicy "*) rm "$7" ;;
*"nc -w"*) echo connected ;;
*uptime*) printf '7.00 1.00\n7.01 1.00\n' ;;
*"exec neighbour"* | *"exec witness"*) address ;;
*nslookup*absent*) rcode NXDOMAIN ;;
*nslookup*created*) if [ -e created ]; then address; else rcode NXDOMAIN; fi ;;
*nslookup*deleted*) if [ -e deleted ]; then address; else rcode NXDOMAIN; fi ;;
*nslookup*) if [ -e deny ]; then lost; elif [ -e restrict ]; then rcode REFUSED; else address; fi ;;
esac
`

// TestCheckNodeScript covers what TestCheckNode in e2e/cluster does not meet.
func TestCheckNodeScript(t *testing.T) {
	for name, tt := range map[string]struct {
		patterns      string
		missing       string
		exitCode      int
		want          string
		createsObject bool
	}{
		"Cilium": {
			want:          "passed   Cilium's DNS rules\npassed   Cilium's toFQDNs\n\ndnsguard: \nmode: serving, beside Cilium\n",
			createsObject: true,
		},
		"status will report the denied pods": {
			want: "'kubectl dnsguard status' can report problems and exit with 1", createsObject: true,
		},
		"the lease is longer than assumed": {
			patterns: `*"exec served"*nslookup*stable*) if [ -e restrict ]; then rcode REFUSED; else address; fi ;;`,
			exitCode: 1, want: "longer than 30 s, run this again with --lease SECONDS.\nOtherwise turn the cache off", createsObject: true,
		},
		"Cilium's rules are evaded": {
			patterns: `*"exec served"*nslookup*stable*) if [ -e deny ]; then lost; else address; fi ;;`,
			exitCode: 1, want: "SECURITY.md", createsObject: true,
		},
		"Cilium's rules apply late while CoreDNS is slow": {
			patterns: `*"exec served"*nslookup*stable*) if [ -e deny ]; then lost; else address; fi ;;
				*uptime*) printf '7.00 1.00\n7.60 1.00\n' ;;`,
			want: "skipped  Cilium's DNS rules: CoreDNS is slow", createsObject: true,
		},
		"old queries leave top's minute": {
			patterns: `"dnsguard top"*) left=$((1000 - $(grep -c 'dnsguard top' calls))); row "$ours" served $left; row "$ours" neighbour $left ;;`,
			want:     "passed   Cilium's toFQDNs", createsObject: true,
		},
		"the cache is turned off after the first check": {
			patterns: `"dnsguard top"*) row "$ours" served "$(hits served)" $(($(hits served) < 20 ? $(hits served) : 20)) ;;`,
			exitCode: 1, want: "FAILED   the cache keeps serving: the pod is not cached\nskipped  a Service", createsObject: true,
		},
		"the name keeps expiring without the API server": {
			patterns: `"dnsguard top"*) row "" 10.244.0.5 "$(hits served)" 5 ;;`,
			exitCode: 1, want: "FAILED   repeated queries come from the cache: dnsguard has not learned", createsObject: true,
		},
		"an unknown pod has no hits": {
			patterns: `"dnsguard top"*) row "" 10.244.0.5 "$(hits served)" 0 ;;`,
			exitCode: 1, want: "FAILED   repeated queries come from the cache: the pod is not cached", createsObject: true,
		},
		"addresses in another order": {
			patterns: `*"exec served"*headless*) address "10.0.0.2 Name: x Address: 10.0.0.1" ;;
				*headless*) address "10.0.0.1 Name: x Address: 10.0.0.2" ;;`,
			want: "passed   a headless Service\n", createsObject: true,
		},
		"a new Service is missed": {
			patterns: `*"exec served"*created*) rcode NXDOMAIN ;;`,
			exitCode: 1, want: "FAILED   a new Service", createsObject: true,
		},
		"one CoreDNS pod keeps the old answer": {
			patterns: `*"exec served"*deleted*) address ;;
				*deleted*) if [ -e deleted ]; then address; else rcode NXDOMAIN | sed 1d; address | sed 1q; fi ;;`,
			want: "skipped  a deleted Service: CoreDNS keeps the old answer", createsObject: true,
		},
		"an outage begins under the policy": {
			patterns: `*"exec served"*nslookup*stable*) if [ -e restrict ]; then rcode REFUSED; else address; fi ;;
				*"exec witness"*) lost ;;`,
			want: "skipped  a NetworkPolicy", createsObject: true,
		},
		"the control is cached under its address": {
			patterns: `"dnsguard top"*) row "$ours" served "$(hits served)"; row "" fd00::4 "$(hits control)" ;;`,
			exitCode: 1, want: "the pod that opts out is cached too", createsObject: true,
		},
		"exec fails under the policy": {
			patterns: `*"exec served"*timeout=2*stable*) [ ! -e deny ] && address ;;`,
			exitCode: 2, want: "cannot run a command in the pod served", createsObject: true,
		},
		"no kubectl":    {missing: "kubectl", exitCode: 2, want: "kubectl is not installed"},
		"no plugin":     {missing: "kubectl-dnsguard", exitCode: 2, want: "kubectl-dnsguard is not on your PATH"},
		"no permission": {patterns: `*"can-i delete namespaces") echo no ;;`, exitCode: 2, want: "can-i delete namespaces"},
		"observing":     {patterns: `"dnsguard status"*) echo '  "state": "observing",' ;;`, exitCode: 2, want: "only observes"},
		"the guard alone": {
			patterns: `"dnsguard status"*) echo '  "state": "none",' ;;`,
			exitCode: 2, want: "needs a node on which dnsguard intercepts queries",
		},
	} {
		t.Run(name, func(t *testing.T) {
			// Write the fakes first: they could not run while another test's fork held them open.
			programs := []string{"awk", "bash", "cat", "env", "grep", "od", "paste", "rm", "sed", "sleep", "sort", "touch", "tr"}
			fake := strings.Replace(fakeKubectl, "PATTERNS", tt.patterns, 1)
			bin := fakePath(t, programs, []string{"kubectl", "kubectl-dnsguard"}, tt.missing, fake)
			t.Parallel() // most of the time passes in the script's timeouts

			out, calls, exitCode := runCheckNode(t, bin)
			if exitCode != tt.exitCode || !strings.Contains(out, tt.want) {
				t.Errorf("got the exit code %d, want %d and %q:\n%s", exitCode, tt.exitCode, tt.want, out)
			}
			created := strings.Contains(calls, "create -f")
			if removed := strings.Contains(calls, "delete namespace dnsguard-check-"); created != tt.createsObject || removed != created {
				t.Errorf("the namespace was created: %t, and removed: %t", created, removed)
			}
			for call := range strings.Lines(calls) {
				inNamespace := strings.HasPrefix(call, "--context production --namespace dnsguard-check-")
				removal := strings.HasPrefix(call, "--context production delete namespace dnsguard-check-")
				ofPlugin := strings.HasPrefix(call, "dnsguard ") && strings.Contains(call, "--context production")
				continued := !strings.HasPrefix(call, "--") && strings.Contains(call, "nodeInfo")
				if !inNamespace && !removal && !ofPlugin && !continued && call != "config current-context\n" {
					t.Errorf("this command could reach another cluster or namespace: %s", call)
				}
			}
		})
	}
}

// runCheckNode runs scripts/check-node.sh with the programs in bin, and returns its output and
// kubectl's arguments.
func runCheckNode(t *testing.T, bin string) (output, calls string, exitCode int) {
	t.Helper()
	script, err := filepath.Abs("../scripts/check-node.sh")
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), script, "worker")
	cmd.Dir = t.TempDir()
	cmd.Env = []string{"PATH=" + bin}
	out, _ := cmd.CombinedOutput()                         // the exit code says more
	log, _ := os.ReadFile(filepath.Join(cmd.Dir, "calls")) // there is none without kubectl
	return string(out), string(log), cmd.ProcessState.ExitCode()
}

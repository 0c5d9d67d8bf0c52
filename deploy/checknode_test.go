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
address() { printf 'Server: 10.96.0.10\nAddress: 10.96.0.10:53\n\nName: x\nAddress: 10.96.1.1\n'; }
rcode() { echo "** server can't find x: $1"; }
case "$*" in
PATTERNS
"config current-context") echo production ;;
*"auth can-i"*) echo yes ;;
*"get --raw /apis/cilium.io/v2") echo '{"name": "ciliumnetworkpolicies"}' ;;
"dnsguard status"*) printf '  "state": "serving",\n  "clusterDomain": "cluster.local",\n  "ebpfDataplane": "Cilium",\n' ;;
*"get pod served"*) echo 10.244.0.5 ;;
"dnsguard top"*) printf '  "workload": "10.244.0.5",\n  "cacheHits": %d,\n' $((20 * $(grep -c 'served.*seq' calls))) ;;
*"create -f -") touch "$(sed -n 's/^metadata: {name: \([a-z]*\).*/\1/p')" ;;
*" delete service "* | *" delete networkpolicy "*) rm "$7" ;;
*"nc -w"*) echo connected ;;
*nslookup*changing*) if [ -e changing ]; then address; else rcode NXDOMAIN; fi ;;
*nslookup*) if [ -e deny ]; then echo ';; connection timed out'; elif [ -e restrict ]; then rcode REFUSED; else address; fi ;;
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
		"Cilium's rules are evaded": {
			patterns: `*"exec served"*nslookup*stable*) if [ -e deny ]; then echo ';; connection timed out'; else address; fi ;;`,
			exitCode: 1, want: "SECURITY.md", createsObject: true,
		},
		"exec fails under the policy": {
			patterns: `*"exec served"*timeout=2*stable*) [ ! -e deny ] && address ;;`,
			exitCode: 2, want: "cannot run a command in the pod served", createsObject: true,
		},
		"no kubectl":    {missing: "kubectl", exitCode: 2, want: "kubectl is not installed"},
		"no plugin":     {missing: "kubectl-dnsguard", exitCode: 2, want: "kubectl-dnsguard is not on your PATH"},
		"no permission": {patterns: `*"can-i delete namespaces") echo no ;;`, exitCode: 2, want: "can-i delete namespaces"},
		"observing":     {patterns: `"dnsguard status"*) echo '  "state": "observing",' ;;`, exitCode: 2, want: "only observes"},
	} {
		t.Run(name, func(t *testing.T) {
			out, calls, exitCode := runCheckNode(t, tt.patterns, tt.missing)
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

// runCheckNode runs scripts/check-node.sh with fakeKubectl, and returns its output and kubectl's
// arguments.
func runCheckNode(t *testing.T, patterns, missing string) (output, calls string, exitCode int) {
	t.Helper()
	programs := []string{"awk", "bash", "cat", "env", "grep", "od", "paste", "rm", "sed", "sleep", "sort", "touch", "tr"}
	bin := fakePath(t, programs, []string{"kubectl", "kubectl-dnsguard"}, missing, strings.Replace(fakeKubectl, "PATTERNS", patterns, 1))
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

//go:build linux

package deploy

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// fakeTool stands in for kind, kubectl, go and the container engines. It records its command line,
// and then runs the test's own case patterns before the default ones.
const fakeTool = `#!/bin/sh
echo "${0##*/} $*" >>calls
case "${0##*/} $*" in
PATTERNS
"kind create"* | "kind export"*) : >.cache/quickstart.kubeconfig ;;
"go run"*) mkdir dist && touch dist/dnsguard-image-arm64.tar dist/observe.yaml dist/install.yaml ;;
*"get nodes"*) printf arm64 ;;
*"logs deploy/frontend"*) echo ok ;;
*"logs deploy/control"*) echo "failed: timeout" ;;
esac
`

// fakePath returns a directory with the host's programs, and with script as each of the fakes but
// the missing one.
func fakePath(t *testing.T, programs, fakes []string, missing, script string) string {
	t.Helper()
	bin := t.TempDir()
	for _, name := range programs {
		path, err := exec.LookPath(name)
		if err == nil {
			err = os.Symlink(path, filepath.Join(bin, name))
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	for _, name := range fakes {
		if name == missing {
			continue
		}
		if err := os.WriteFile(filepath.Join(bin, name), []byte(script), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	return bin
}

// quickStart runs a copy of scripts/quickstart.sh with fake tools, one of which may be missing.
// It returns the output, the tools' command lines and whether the script succeeded.
func quickStart(t *testing.T, patterns, missing string, steps ...string) (output string, calls []string, ok bool) {
	t.Helper()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	root := t.TempDir()
	must(os.CopyFS(filepath.Join(root, "scripts"), os.DirFS("../scripts")))
	must(os.WriteFile(filepath.Join(root, "calls"), nil, 0o644))
	programs := []string{"bash", "cat", "dirname", "env", "grep", "mkdir", "rm", "sort", "touch", "uniq"}
	fakes := []string{"docker", "go", "kind", "kubectl", "podman", "sleep"}
	bin := fakePath(t, programs, fakes, missing, strings.Replace(fakeTool, "PATTERNS", patterns, 1))
	cmd := exec.CommandContext(t.Context(), filepath.Join(root, "scripts", "quickstart.sh"), steps...)
	cmd.Env = []string{"PATH=" + bin}
	out, runErr := cmd.CombinedOutput()
	log, err := os.ReadFile(filepath.Join(root, "calls"))
	must(err)
	return string(out), strings.FieldsFunc(string(log), func(r rune) bool { return r == '\n' }), runErr == nil
}

// TestQuickStartCommands checks the steps that need kind, and that no command can reach the
// user's own cluster. TestInstall in e2e/cluster runs the other steps on a real cluster.
func TestQuickStartCommands(t *testing.T) {
	const own = " --name dnsguard-quickstart --kubeconfig .cache/quickstart.kubeconfig"
	for _, tt := range []struct {
		name, patterns string
		steps, want    []string
	}{
		{name: "all steps", want: []string{
			"docker info",
			"kind get clusters",
			"kind create cluster" + own + " --wait 3m",
			"go run -C deploy ./release -arch arm64",
			"kind load image-archive dist/dnsguard-image-arm64.tar --name dnsguard-quickstart",
		}},
		{name: "existing cluster", patterns: `"kind get"*) echo dnsguard-quickstart ;;`, steps: []string{"cluster", "clean"}, want: []string{
			"docker info",
			"kind get clusters",
			"kind export kubeconfig" + own,
			"kind delete cluster" + own,
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			out, calls, ok := quickStart(t, tt.patterns, "", tt.steps...)
			if !ok {
				t.Fatal(out)
			}
			others := slices.DeleteFunc(calls, func(call string) bool {
				return strings.HasPrefix(call, "sleep ") || strings.HasPrefix(call, "kubectl ") &&
					strings.HasSuffix(call, " --kubeconfig .cache/quickstart.kubeconfig --context kind-dnsguard-quickstart")
			})
			if diff := cmp.Diff(tt.want, others); diff != "" {
				t.Errorf("commands other than kubectl for the script's cluster (-want +got):\n%s", diff)
			}
		})
	}
}

// TestQuickStartPrerequisites checks that the script says what is missing before it runs anything.
func TestQuickStartPrerequisites(t *testing.T) {
	for _, tt := range []struct {
		missing string
		steps   []string
		want    string
	}{
		{missing: "kind", want: "kind is not installed"},
		{missing: "kubectl", want: "kubectl is not installed"},
		{missing: "go", want: "go is not installed"},
		{steps: []string{"cluster", "install"}, want: "unknown step 'install'"},
		{steps: []string{"outage"}, want: "run 'scripts/quickstart.sh cluster' first"},
	} {
		out, calls, ok := quickStart(t, "", tt.missing, tt.steps...)
		if ok || len(calls) > 0 || !strings.Contains(out, tt.want) {
			t.Errorf("want only the error %q, got success %v, the commands %q and:\n%s", tt.want, ok, calls, out)
		}
	}
}

// TestQuickStartRootless checks that no cluster is created if the engine that kind would use is
// rootless.
func TestQuickStartRootless(t *testing.T) {
	const rootlessPodman = `"podman info") echo "    rootless: true" ;;`
	for _, tt := range []struct{ name, patterns, missing, wantErr string }{
		{"rootless Docker", `"docker info") printf ' Security Options:\n  rootless\n' ;;`, "", "docker is rootless"},
		{"rootless Podman", rootlessPodman, "docker", "podman is rootless"},
		{"rootful Podman", `"podman info") echo "    rootless: false" ;;`, "docker", ""},
		{"unused Podman", rootlessPodman, "", ""},
		{"no information", `"docker info") exit 1 ;;`, "", ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			out, _, ok := quickStart(t, tt.patterns, tt.missing, "cluster")
			wantOK := tt.wantErr == ""
			created := strings.Contains(out, "kind create")
			if ok != wantOK || created != wantOK || !strings.Contains(out, tt.wantErr) {
				t.Errorf("want the error %q, got success %v and:\n%s", tt.wantErr, ok, out)
			}
		})
	}
}

// TestQuickStartWaitFails checks that a failed wait prints its pods' log, even if their events are
// unavailable.
func TestQuickStartWaitFails(t *testing.T) {
	for wait, logs := range map[string]string{
		"status deploy/coredns": "kube-system logs -l k8s-app=kube-dns ",
		"status ds/dnsguard":    "kube-system logs -l app.kubernetes.io/name=dnsguard ",
		"wait deploy":           "shop logs -l app ",
	} {
		patterns := fmt.Sprintf(`*%q* | *"get events"*) exit 1 ;; *%q*) echo "the cause" ;;`, wait, logs)
		out, _, ok := quickStart(t, patterns, "")
		if ok || !strings.Contains(out, "the cause\nquickstart: ") {
			t.Errorf("%s: want the log and an error, got success %v and:\n%s", wait, ok, out)
		}
	}
}

// TestQuickStartOutageFails checks that an outage step that goes wrong fails, and restores CoreDNS.
func TestQuickStartOutageFails(t *testing.T) {
	const restored, lookups, control = "restored CoreDNS", "frontend's lookups did not all succeed", "the control's lookups did not all fail"
	for _, tt := range []struct{ name, patterns, want string }{
		{"interrupted", `sleep*) kill -INT $PPID ;;`, restored},
		{"interrupted twice", `sleep* | *replicas=2*) kill -INT $PPID ;;`, restored},
		{"terminated while scaling down", `*replicas=0*) kill -TERM $PPID ;;`, restored},
		{"kubectl fails", `*"logs deploy/frontend"*) exit 1 ;;`, restored},
		{"CoreDNS does not stop", `*--for=delete*) exit 1 ;;`, restored},
		{"a lookup fails", `*"logs deploy/frontend"*) echo ok; echo "failed: timeout" ;;`, lookups},
		{"a lookup fails during the shutdown", `*"frontend --since=45s"*) echo ok ;; *"logs deploy/frontend"*) echo "failed: timeout" ;;`, lookups},
		{"no lookups", `*"logs deploy/frontend"*) ;;`, lookups},
		{"the control resolves", `*"logs deploy/control"*) echo ok; echo "failed: timeout" ;;`, control},
		{"the control is idle", `*"logs deploy/control"*) ;;`, control},
	} {
		t.Run(tt.name, func(t *testing.T) {
			out, calls, ok := quickStart(t, tt.patterns, "", "cluster", "outage")
			if ok || !strings.Contains(out, tt.want) {
				t.Errorf("want the error %q, got success %v and:\n%s", tt.want, ok, out)
			}
			scaled := slices.DeleteFunc(calls, func(call string) bool { return !strings.Contains(call, " scale deploy/coredns ") })
			if len(scaled) != 2 || !strings.Contains(scaled[1], "--replicas=2") {
				t.Errorf("CoreDNS was not restored: %q", scaled)
			}
		})
	}
}

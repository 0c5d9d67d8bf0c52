//go:build linux && long

package cluster

import (
	"bytes"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"time"

	"github.com/dnsguard/dnsguard/e2e/kubelab"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

var samples = flag.Bool("samples", false, "make TestInstall rewrite the sample output in docs/start/quickstart.md")

// quickStart runs the steps of scripts/quickstart.sh that do not call kind.
type quickStart struct {
	w      *fixture
	root   string            // a copy of the repository, so that the developer's dist/ and kubeconfig are kept
	output map[string]string // by step
}

// newQuickStart replaces the step "cluster": it gives the script a kubeconfig for the shared
// cluster.
func newQuickStart(w *fixture) *quickStart {
	q := &quickStart{w: w, root: w.t.TempDir(), output: map[string]string{}}
	sources := []string{"cmd", "ctguard", "datapath", "deploy", "internal", "iptables", "resolver", "scripts"}
	for _, dir := range sources {
		w.must(os.CopyFS(filepath.Join(q.root, dir), os.DirFS(filepath.Join("../..", dir))))
	}
	_, err := w.Shell(w.timeout(), "../..", fmt.Sprintf(`cp LICENSE go.mod go.sum %[1]q
		cd %[1]q
		mkdir .cache
		cp "$KUBECONFIG" .cache/quickstart.kubeconfig
		export KUBECONFIG=.cache/quickstart.kubeconfig
		kubectl config rename-context "$(kubectl config current-context)" kind-dnsguard-quickstart`, q.root))
	w.must(err)
	return q
}

// run runs a step, whose output must match the patterns.
func (q *quickStart) run(step string, patterns ...string) {
	t := q.w.t
	t.Helper()
	env := "KUBECONFIG=/dev/null VERSION=" + kubelab.ReleaseVersion
	if !*samples {
		env += " OUTAGE_SECONDS=5" // TestSurvivesCoreDNSOutage covers expired answers
	}
	begin := time.Now()
	script := fmt.Sprintf("%s\n%s scripts/quickstart.sh %s 2>&1", q.w.exportGoCaches(), env, step)
	out, err := q.w.Shell(q.w.timeout(), q.root, script)
	t.Logf("%v:\n%s", time.Since(begin).Round(100*time.Millisecond), out)
	q.w.must(err)
	for _, pattern := range patterns {
		if !regexp.MustCompile(pattern).MatchString(out) {
			t.Errorf("quickstart.sh %s: the output does not match %q", step, pattern)
		}
	}
	q.output[step] = out
}

// build runs the step "build". Builds are reproducible, so the nodes already have the image that
// "load" would give them.
func (q *quickStart) build() {
	q.w.t.Helper()
	q.run("build")
	const image = "dnsguard-image-" + runtime.GOARCH + ".tar"
	built, err := os.ReadFile(filepath.Join(q.root, "dist", image))
	q.w.must(err)
	loaded, err := os.ReadFile(dist + image)
	q.w.must(err)
	if !bytes.Equal(built, loaded) {
		q.w.t.Fatal("quickstart.sh built another image than the nodes have")
	}
}

// writeSamples checks that the quick start has a section for each sample. With -samples it
// rewrites them.
func (q *quickStart) writeSamples() {
	q.w.t.Helper()
	// Progress messages vary between runs, and would fill the page.
	progressLines := []string{
		`== .*`,
		`building .*`,
		`Waiting for .*`,
		`\S+ (created|configured|unchanged|scaled|condition met)`,
		`.* successfully rolled out`,
		`To (use|delete) the cluster.*`,
		``,
	}
	progress := regexp.MustCompile(`(?m)^(` + strings.Join(progressLines, "|") + `)\n`)
	for step, out := range q.output {
		out = progress.ReplaceAllString(strings.ReplaceAll(out, q.root+"/", ""), "")
		testenv.Sample(q.w.t, "../../docs/start/quickstart.md", step, out, *samples)
	}
}

// exportGoCaches returns a shell command that lets Go find its caches in Shell, which has
// another home directory.
func (w *fixture) exportGoCaches() string {
	w.t.Helper()
	out, err := exec.CommandContext(w.t.Context(), "go", "env", "GOCACHE", "GOMODCACHE").Output()
	w.must(err)
	buildCache, moduleCache, _ := strings.Cut(strings.TrimSpace(string(out)), "\n")
	return fmt.Sprintf("export GOCACHE=%q GOMODCACHE=%q", buildCache, moduleCache)
}

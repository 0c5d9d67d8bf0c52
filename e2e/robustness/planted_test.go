//go:build linux

package robustness

import (
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/dnsguard/dnsguard/e2e/robustness/check"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// root is the directory of the repository.
const root = "../.."

// plantedBug is a statement to insert at the start of a function of dnsguard. Its schedule should
// show the bug for long enough that one stall of the host cannot excuse every violation.
type plantedBug struct {
	name                      string
	file, function, statement string
	schedule                  string
	violates                  check.Rule
}

var plantedBugs = []plantedBug{
	{
		name:      "kernel-invalidation-skipped",
		file:      "datapath/cache.go",
		function:  "(d *Datapath) Invalidate",
		statement: "return",
		schedule:  "0+0:records-change",
		violates:  check.Fresh,
	},
	{
		name:      "kernel-entry-under-wrong-name",
		file:      "datapath/cache.go",
		function:  "(d *Datapath) Put",
		statement: `name = []byte("\x06shared\x07default\x03svc\x07cluster\x05local\x00")`,
		schedule:  "",
		violates:  check.TrueAnswers,
	},
	{
		name:      "heartbeat-lasts-3s",
		file:      "datapath/datapath.go",
		function:  "New",
		statement: "conf.HeartbeatTimeout *= 3",
		schedule:  "0+5:hang",
		violates:  check.NeverWorse,
	},
	{
		name:      "denied-pod-gets-lease",
		file:      "datapath/lease.go",
		function:  "(d *Datapath) SetBypass",
		statement: "return d.SetLease(k, time.Minute)",
		schedule:  "",
		violates:  check.Policies,
	},
	{
		name:      "denial-ignored-in-outage",
		file:      "internal/intercept/access/policy.go",
		function:  "decide",
		statement: "if o.outage && o.last == Denied { return Unknown, ServeCached }",
		schedule:  "0+8:dns-hang",
		violates:  check.Policies,
	},
	{
		name:      "switch-off-ignored",
		file:      "internal/settings/corefile.go",
		function:  "notIntercepted",
		statement: `return ""`,
		schedule:  "0+15:switch-off 3+11:dns-hang",
		violates:  check.StaysOff,
	},
	{
		name:      "never-returns-after-pause",
		file:      "internal/intercept/watchdog.go",
		function:  "(w *watchdog) Signal",
		statement: "if !w.end.IsZero() { return }",
		schedule:  "0+2:hang 11+10:dns-hang",
		violates:  check.SurvivesOutage,
	},
	{
		name:      "tc-never-set",
		file:      "internal/dnswire/header.go",
		function:  "SetFlags",
		statement: "flags &^= FlagTC",
		schedule:  "",
		violates:  check.TrueAnswers,
	},
	{
		name:      "aaaa-always-empty",
		file:      "resolver/aaaa.go",
		function:  "(s *Settings) suppressesAAAA",
		statement: "return q.Type == dnswire.TypeAAAA",
		schedule:  "",
		violates:  check.NeverWorse,
	},
	{
		name:      "servfail-becomes-nxdomain",
		file:      "resolver/failure.go",
		function:  "(f *flight) rcodeFailure",
		statement: "resp.Rcode = dns.RcodeNameError",
		schedule:  "0+3:resolver-servfail",
		violates:  check.TrueAnswers,
	},
	{
		name:      "failures-cached-for-60s",
		file:      "resolver/cache/failure.go",
		function:  "(c *Cache) PutFailure",
		statement: "now += time.Minute",
		schedule:  "0+4:resolver-servfail",
		violates:  check.NeverWorse,
	},
	{
		name:      "failed-watch-counts-as-current",
		file:      "internal/kube/watch.go",
		function:  "(w *watch) current",
		statement: "return w.objects != nil",
		schedule:  "0+8:api-down 2+0:records-change",
		violates:  check.NeverWorse,
	},
	{
		name:      "corefile-rules-skipped",
		file:      "resolver/upstream/forwarder.go",
		function:  "(f *Forwarder) SetServiceOnly",
		statement: "return",
		schedule:  "0+0:direct",
		violates:  check.TrueAnswers,
	},
	{
		name:      "corefile-edit-keeps-answers",
		file:      "internal/settings/changes.go",
		function:  "MovedNames",
		statement: "return nil",
		schedule:  "0+0:direct 0+20:corefile-edit",
		violates:  check.Fresh,
	},
	{
		name:      "second-resolver-unused",
		file:      "resolver/upstream/pool.go",
		function:  "(x *exchange) nextServer",
		statement: "return x.pool.servers[0]",
		schedule:  "0+0:direct 0+5:resolver-hung-one",
		violates:  check.FailsOver,
	},
	{
		name:      "direct-names-not-reinjected",
		file:      "resolver/upstream/forwarder.go",
		function:  "(f *Forwarder) ServiceAgrees",
		statement: "return f.ViaService(name)",
		schedule:  "0+0:direct 0+15:node-over-limit",
		violates:  check.NeverWorse,
	},
	{
		name:      "no-grace-period",
		file:      "ctguard/grace.go",
		function:  "(g *Guard) postpone",
		statement: "g.deleteStale(context.Background(), g.classify(f), event); return",
		schedule:  "0+10:dns-unready-one",
		violates:  check.NeverWorse,
	},
}

// TestBugsCanBePlanted notices a renamed function without root.
func TestBugsCanBePlanted(t *testing.T) {
	for _, bug := range plantedBugs {
		bug.overlay(t)
	}
}

// overlay returns a file for "go build -overlay", which leaves the working tree unchanged.
func (b plantedBug) overlay(t *testing.T) string {
	file, err := filepath.Abs(filepath.Join(root, b.file))
	testenv.Must(t, err)
	source, err := os.ReadFile(file)
	testenv.Must(t, err)
	declaration := "\nfunc " + b.function + "("
	before, after, ok := strings.Cut(string(source), declaration)
	if !ok {
		t.Fatalf("%s has no func %s: update the planted bug %s", b.file, b.function, b.name)
	}
	source = []byte(before + declaration + strings.Replace(after, " {", " {\n"+b.statement+"\n", 1))

	dir := t.TempDir()
	planted := filepath.Join(dir, "planted.go")
	overlay := filepath.Join(dir, "overlay.json")
	mapping, err := json.Marshal(map[string]any{"Replace": map[string]string{file: planted}})
	testenv.Must(t, errors.Join(err, os.WriteFile(planted, source, 0o600), os.WriteFile(overlay, mapping, 0o600)))
	return overlay
}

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

// plantedBug is a statement to insert at the start of a function of dnsguard.
type plantedBug struct {
	name                      string
	file, function, statement string
	schedule                  string
	violates                  check.Rule
}

var plantedBugs = []plantedBug{
	{
		"kernel-invalidation-skipped",
		"datapath/cache.go", "(d *Datapath) Invalidate", "return",
		"0+0:records-change", check.Fresh,
	},
	{
		"kernel-entry-under-wrong-name",
		"datapath/cache.go", "(d *Datapath) Put", `name = []byte("\x06shared\x07default\x03svc\x07cluster\x05local\x00")`,
		"", check.TrueAnswers,
	},
	{
		"heartbeat-lasts-3s",
		"datapath/datapath.go", "New", "conf.HeartbeatTimeout *= 3",
		"0+5:hang", check.NeverWorse,
	},
	{
		"denied-pod-gets-lease",
		"datapath/lease.go", "(d *Datapath) SetBypass", "return d.SetLease(k, time.Minute)",
		"", check.Policies,
	},
	{
		"denial-ignored-in-outage",
		"internal/intercept/access/policy.go", "decide", "if o.outage && o.last == Denied { return Unknown, ServeCached }",
		"0+8:dns-hang", check.Policies,
	},
	{
		"switch-off-ignored",
		"internal/settings/bypass.go", "notIntercepted", `return ""`,
		"0+8:switch-off 3+4:dns-hang", check.StaysOff,
	},
	{
		"never-returns-after-pause",
		"internal/intercept/watchdog.go", "(w *watchdog) Signal", "if !w.end.IsZero() { return }",
		"0+2:hang", check.SurvivesOutage,
	},
	{
		"tc-never-set",
		"internal/dnswire/header.go", "SetFlags", "flags &^= FlagTC",
		"", check.TrueAnswers,
	},
	{
		"aaaa-always-empty",
		"resolver/aaaa.go", "(s *Settings) suppressesAAAA", "return q.Type == dnswire.TypeAAAA",
		"", check.NeverWorse,
	},
	{
		"servfail-becomes-nxdomain",
		"resolver/failure.go", "(f *flight) rcodeFailure", "resp.Rcode = dns.RcodeNameError",
		"0+3:resolver-servfail", check.TrueAnswers,
	},
	{
		"failures-cached-for-60s",
		"resolver/cache/failure.go", "(c *Cache) PutFailure", "now += time.Minute",
		"0+4:resolver-servfail", check.NeverWorse,
	},
	{
		"failed-watch-counts-as-current",
		"internal/kube/watch.go", "(w *watch) current", "return w.objects != nil",
		"0+8:api-down 2+0:records-change", check.NeverWorse,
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
	planted, overlay := filepath.Join(dir, "planted.go"), filepath.Join(dir, "overlay.json")
	mapping, err := json.Marshal(map[string]any{"Replace": map[string]string{file: planted}})
	testenv.Must(t, errors.Join(err, os.WriteFile(planted, source, 0o600), os.WriteFile(overlay, mapping, 0o600)))
	return overlay
}

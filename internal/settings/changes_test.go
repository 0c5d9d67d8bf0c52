//go:build linux

package settings

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

// Exactly the keys that cannot be reloaded are reported.
func TestRestartKeys(t *testing.T) {
	for name, tt := range map[string]struct {
		text string
		want []string
	}{
		"nothing": {"", nil},
		"reloadable": {
			`
upstreams: [{servers: [192.0.2.1]}]
timeouts: {total: 1600ms}
cache: {prefetch: false, zones: {".": {positive: 1s}}}
search: {expand: true}
aaaa: nodata
limits: {inFlight: 4000}
intercept: {exclude: [10.0.0.0/8]}
log: {level: debug}
`, nil,
		},
		"not reloadable": {
			`
listen: [169.254.20.11]
control: /run/a.sock
http: ""
clusterDomain: k8s.example
kubernetes: {dnsService: dns/coredns}
intercept: {mode: link-local, zone: 7}
cache: {size: 8Mi, prefetch: false}
guard: {dryRun: true}
log: {format: json}
`, []string{"listen", "control", "http", "clusterDomain", "kubernetes.dnsService", "intercept.mode", "intercept.zone", "cache.size", "guard.services", "guard.dryRun", "log.format"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			if diff := cmp.Diff(tt.want, RestartKeys(parse(t, ""), parse(t, tt.text))); diff != "" {
				t.Error(diff)
			}
		})
	}
}

// A reload invalidates only the names whose upstream servers change.
func TestMovedNames(t *testing.T) {
	const corp = "{zones: [corp.example], servers: [192.0.2.1]}"
	for _, tt := range []struct{ name, old, next, want string }{
		{"the same", corp, corp, ""},
		{"the Service at another address", "{zones: [corp.example], servers: [service]}", "{zones: [corp.example], servers: [service]}", ""},
		{"other servers", corp, "{zones: [corp.example], servers: [192.0.2.2]}", "corp.example db.corp.example x.eu.corp.example"},
		{"a new zone", corp, corp + ", {zones: [eu.corp.example], servers: [192.0.2.2]}", "x.eu.corp.example"},
		{"a removed zone", corp, "", "corp.example db.corp.example x.eu.corp.example"},
		{"the root zone", corp, corp + ", {zones: [.], servers: [192.0.2.3]}", "example.org notcorp.example"},
		{"another protocol", corp, "{zones: [corp.example], servers: [192.0.2.1], protocol: tcp}", ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			addr := netip.MustParseAddr("10.96.0.1")
			of := func(text string) upstream.Config {
				addr = addr.Next()
				u, err := upstreamConfig(parse(t, "upstreams: ["+text+"]"), []netip.Addr{addr}, Host{})
				if err != nil {
					t.Fatal(err)
				}
				return u
			}
			moved := MovedNames(of(tt.old), of(tt.next))
			got := matching(t, moved, "example.org", "corp.example", "db.corp.example", "x.eu.corp.example", "notcorp.example")
			if got != tt.want {
				t.Errorf("invalidates %q, want %q", got, tt.want)
			}
		})
	}
}

// matching returns the names that match.
func matching(t *testing.T, match func(string) bool, names ...string) string {
	t.Helper()
	return strings.Join(slices.DeleteFunc(slices.Clone(names), func(name string) bool {
		wire, err := dnswire.ParseName(name)
		if err != nil {
			t.Fatal(err)
		}
		return !match(string(wire))
	}), " ")
}

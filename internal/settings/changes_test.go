//go:build linux

package settings

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/internal/kube"
)

// Only the names whose upstream servers change are expired.
func TestMovedNames(t *testing.T) {
	const (
		corp = "{zones: [corp.example], servers: [192.0.2.2]}"
		root = "{servers: [192.0.2.1]}"
		rule = "hosts {\n10.0.0.1 db.corp.example\nfallthrough\n}"
	)
	type input struct{ upstreams, plugins string }
	for _, tt := range []struct {
		name      string
		old, next input
		want      string
	}{
		{"the same", input{corp, ""}, input{corp, ""}, ""},
		{"the Service at another address", input{"{zones: [corp.example], servers: [service]}", ""}, input{}, ""},
		{"other servers", input{corp, ""}, input{"{zones: [corp.example], servers: [192.0.2.3]}", ""}, "corp.example db.corp.example x.eu.corp.example"},
		{"a new zone", input{corp, ""}, input{corp + ", {zones: [eu.corp.example], servers: [192.0.2.3]}", ""}, "x.eu.corp.example"},
		{"a removed zone", input{corp, ""}, input{}, "corp.example db.corp.example x.eu.corp.example"},
		{"the root zone", input{corp, ""}, input{corp + ", " + root, ""}, "example.org notcorp.example"},
		{"another protocol", input{corp, ""}, input{"{zones: [corp.example], servers: [192.0.2.2], protocol: tcp}", ""}, ""},
		{"a new rule", input{root, ""}, input{root, rule}, "db.corp.example"},
		{"a removed rule", input{root, rule}, input{root, ""}, "db.corp.example"},
		{"a rule in a stub zone", input{root + ", " + corp, ""}, input{root + ", " + corp, rule}, ""},
		{"a rule for all names", input{root + ", " + corp, ""}, input{root + ", " + corp, "dns64"}, "example.org notcorp.example"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			addr := netip.MustParseAddr("10.96.0.1")
			of := func(in input) *Settings {
				addr = addr.Next()
				h := Host{envClusterIP: addr.String(), coreDNS: withCorefile(t, rootBlock("192.0.2.1", in.plugins))}
				return mustBuild(t, "upstreams: ["+in.upstreams+"]", new(kube.State), h)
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

//go:build linux

package settings

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

// Only the names whose upstream servers change are expired.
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

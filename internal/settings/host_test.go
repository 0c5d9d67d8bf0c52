//go:build linux

package settings

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/dnsguard/dnsguard/e2e/testbed/hostenv"
	"github.com/dnsguard/dnsguard/internal/kube"
)

func TestMain(m *testing.M) {
	hostenv.UnsetClusterVariables()
	m.Run()
}

func writeFile(t *testing.T, text string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "resolv.conf")
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

// Nameservers are parsed as libc parses them.
func TestNameservers(t *testing.T) {
	for text, want := range map[string]string{
		"":                        "[]",
		"nameserver 10.0.0.1":     "[10.0.0.1:53]",
		"nameserver 10.0.0.1\r\n": "[10.0.0.1:53]",
		"# nameserver 10.0.0.1\nnameserver\nnameserver example\n nameserver\t10.0.0.2 # x\n": "[10.0.0.2:53]",
		"nameserver 10.0.0.1\nnameserver fd00::1\nnameserver 10.0.0.1\n":                     "[10.0.0.1:53 [fd00::1]:53]",
		"nameserver 0.0.0.0\nnameserver ::\nnameserver ::ffff:10.0.0.1\n":                    "[127.0.0.1:53 [::1]:53 10.0.0.1:53]",
		"nameserver fe80::1%eth0\n": "[[fe80::1%eth0]:53]",
	} {
		if _, got := readResolvConf(writeFile(t, text)); fmt.Sprint(got) != want {
			t.Errorf("%q: %v, want %s", text, got, want)
		}
	}
}

// A file's nameservers become upstreams, except dnsguard itself. An empty file keeps
// the previous ones.
func TestNameserversOfFiles(t *testing.T) {
	file := writeFile(t, "nameserver 192.0.2.1\nnameserver 127.0.0.1\n")
	cfg := parse(t, fmt.Sprintf("listen: [127.0.0.1]\nupstreams: [{zones: [corp.example], servers: [%q]}]\n", file))
	h := Host{}
	for _, step := range []struct{ text, want string }{
		{"", "192.0.2.1:53"},
		{"nameserver 192.0.2.2\n", "192.0.2.2:53"},
		{"search example\n", "192.0.2.2:53"},
		{"nameserver 127.0.0.1\n", "192.0.2.2:53"},
	} {
		if step.text != "" {
			if err := os.WriteFile(file, []byte(step.text), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		h = ReadHost(cfg, h)
		s, err := Build(cfg, new(kube.State), h)
		if err != nil {
			t.Fatal(err)
		}
		u := s.Upstream
		if got := fmt.Sprint(u.Routes[0].Servers[0]); got != step.want || len(u.Routes[0].Servers) != 1 {
			t.Errorf("%q: %v, want %s", step.text, u.Routes[0].Servers, step.want)
		}
	}
	if _, err := Build(cfg, new(kube.State), ReadHost(cfg, Host{})); err == nil || !strings.Contains(err.Error(), file) {
		t.Errorf("none from the start: %v", err)
	}
	cfg = parse(t, "listen: [0.0.0.0]\nupstreams: [{servers: [192.0.2.9]}]\n")
	if _, err := Build(cfg, new(kube.State), Host{Addrs: []netip.Addr{netip.MustParseAddr("192.0.2.9")}}); err == nil || !strings.Contains(err.Error(), "loop") {
		t.Errorf("ourselves: %v", err)
	}
}

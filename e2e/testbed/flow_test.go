//go:build linux

package testbed_test

import (
	"strings"
	"testing"

	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

func TestFillConntrack(t *testing.T) {
	n := testenv.NewNamespace(t, "node")
	for _, count := range []int{75, 25} {
		if err := n.FillConntrack(count); err != nil {
			t.Fatal(err)
		}
	}
	for _, family := range []string{"ipv4", "ipv6"} {
		list, err := n.Run(t.Context(), "", "conntrack", "-L", "-f", family)
		if err != nil {
			t.Fatal(err)
		}
		if got := strings.Count(list, "[ASSURED]"); got != 50 {
			t.Errorf("%d assured %s entries, want 50:\n%s", got, family, list)
		}
	}
}

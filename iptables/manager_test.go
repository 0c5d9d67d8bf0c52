//go:build linux

package iptables

import (
	"errors"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// A feature is given up for good, so a transient error must not be taken for its absence.
func TestTryWithout(t *testing.T) {
	for name, tc := range map[string]struct {
		results     []error // of successive attempts; later ones succeed
		wantErr     error
		wantMissing bool
	}{
		"no buffer space":            {results: []error{unix.ENOBUFS}, wantErr: unix.ENOBUFS},
		"table deleted concurrently": {results: []error{unix.ENOENT}},
		"feature missing":            {results: []error{unix.ENOENT, unix.ENOENT}, wantMissing: true},
		"another feature missing":    {results: []error{unix.ENOENT, unix.ENOENT, unix.ENOENT}, wantErr: ErrNotSupported},
	} {
		t.Run(name, func(t *testing.T) {
			var missing bool
			err := tryWithout(&missing, func() (err error) {
				if len(tc.results) > 0 {
					err, tc.results = tc.results[0], tc.results[1:]
				}
				return classify(err)
			})
			if !errors.Is(err, tc.wantErr) || missing != tc.wantMissing {
				t.Errorf("got %v and missing = %v, want %v and %v", err, missing, tc.wantErr, tc.wantMissing)
			}
		})
	}
}

// A rejected chain fails each of its rules, and so many errors overflow the receive buffer.
func TestFirstErrorSurvivesOverflow(t *testing.T) {
	rejected := table{name: "test", chains: []chain{{name: "c", kind: "unknown", rules: slices.Repeat([]rule{accept()}, 2000)}}}
	err := testenv.NewNamespace(t, "node").Do(func() error { return new(installer).install(rejected, false) })
	if !errors.Is(err, ErrNotSupported) {
		t.Errorf("got %v, want ErrNotSupported", err)
	}
}

// Otherwise a killed NodeLocal DNSCache would pass for a server on a kernel without nftables.
func TestAbandonedWhileTableIsUnreadable(t *testing.T) {
	f := newFixture(t)
	shell(t, f.Node.Namespace, nodeLocal("iptables-legacy", link4))
	var m Manager
	noError(t, f.Node.Do(func() (err error) {
		m.failOpen.conn, err = dial()
		if err != nil {
			return err
		}
		return errors.Join(m.failOpen.conn.Close(), m.inspect(testConfig()))
	}))
	if h, _ := m.node.holder(link4); !h.Abandoned {
		t.Errorf("got the holder %+v, want an abandoned one", h)
	}
}

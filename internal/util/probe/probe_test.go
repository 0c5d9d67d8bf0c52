package probe

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"slices"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/internal/dnswire"
)

var testServer = netip.MustParseAddrPort("192.0.2.1:53")

// descheduled simulates a process that does not read until after its deadline.
type descheduled struct {
	net.Conn
	pause time.Duration
}

func (d *descheduled) Write(b []byte) (int, error) {
	defer time.Sleep(d.pause)
	return d.Conn.Write(b)
}

func TestProbe(t *testing.T) {
	refuse := func(q []byte) []byte {
		dnswire.SetFlags(q, dnswire.FlagQR|dnswire.RcodeRefused)
		return q
	}
	wrongID := func(q []byte) []byte { q[0]++; return refuse(q) }
	echo := func(q []byte) []byte { return q }
	short := func([]byte) []byte { return []byte{1} }
	type replies = []func([]byte) []byte
	for name, tt := range map[string]struct {
		replies replies
		pause   time.Duration
		want    error
	}{
		"response":                {replies{refuse}, 0, nil},
		"no response":             {nil, 0, os.ErrDeadlineExceeded},
		"only mismatches":         {replies{wrongID, echo, short}, 0, os.ErrDeadlineExceeded},
		"mismatches first":        {replies{wrongID, echo, short, refuse}, 0, nil},
		"read after the deadline": {replies{wrongID, refuse}, 2 * time.Second, nil},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				client, server := net.Pipe()
				go func() {
					conn := dns.Conn{Conn: server}
					query, _ := conn.ReadMsgHeader(nil)
					for _, reply := range tt.replies {
						_, _ = conn.Write(reply(slices.Clone(query)))
					}
				}()
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				p := Prober{Dial: func(context.Context, string, string) (net.Conn, error) { return &descheduled{client, tt.pause}, nil }}
				if rcode, err := p.Probe(ctx, "tcp", testServer); !errors.Is(err, tt.want) || err == nil && rcode != dnswire.RcodeRefused {
					t.Errorf("got rcode %d and error %v, want REFUSED or error %v", rcode, err, tt.want)
				}
			})
		})
	}
}

// unwritable is a connection whose writes fail.
type unwritable struct {
	net.Conn
	err error
}

func (u unwritable) Write([]byte) (int, error) { return 0, u.err }

func TestErrNotSent(t *testing.T) {
	for _, tt := range []struct {
		network, op string
		err         error
		notSent     bool
	}{
		{"udp", "dial", syscall.EMFILE, true},
		{"udp", "dial", syscall.EPERM, true},
		{"udp", "dial", context.DeadlineExceeded, true},
		{"udp", "dial", syscall.ENETUNREACH, false},
		{"udp", "dial", syscall.EINVAL, false},
		{"udp", "write", syscall.EINVAL, true},
		{"udp", "write", syscall.Errno(126), false}, // Linux's ENOKEY
		{"tcp", "dial", syscall.ECONNREFUSED, false},
		{"tcp", "dial", context.DeadlineExceeded, false},
	} {
		p := Prober{Dial: func(context.Context, string, string) (net.Conn, error) {
			err := &net.OpError{Op: tt.op, Err: tt.err}
			if tt.op == "dial" {
				return nil, err
			}
			conn, _ := net.Pipe()
			return unwritable{conn, err}, nil
		}}
		if _, err := p.Probe(t.Context(), tt.network, testServer); errors.Is(err, ErrNotSent) != tt.notSent || !errors.Is(err, tt.err) {
			t.Errorf("%s %s, %v: got %v, want ErrNotSent: %v", tt.op, tt.network, tt.err, err, tt.notSent)
		}
	}
}

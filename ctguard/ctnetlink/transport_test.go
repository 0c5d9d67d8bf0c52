//go:build linux

package ctnetlink

import (
	"encoding/binary"
	"errors"
	"net"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/ctguard"
)

func (*script) send(netlink.Message) error { return nil }

func (s *script) receive(buf []byte) (int, error) {
	if len(s.datagrams) == 0 {
		if s.err == nil {
			return 0, net.ErrClosed
		}
		return 0, s.err
	}
	n := copy(buf, s.datagrams[0])
	s.datagrams = s.datagrams[1:]
	return n, nil
}

func (s *script) Close() error { return nil }

// scripted returns a Table that uses one script per operation.
func scripted(scripts ...*script) *Table {
	return &Table{dial: func() (transport, error) {
		if len(scripts) == 0 {
			return nil, unix.EMFILE
		}
		s := scripts[0]
		scripts = scripts[1:]
		return s, nil
	}}
}

const (
	typeNew = 0x0100 // NFNL_SUBSYS_CTNETLINK, IPCTNL_MSG_CT_NEW
	multi   = unix.NLM_F_MULTI
	intr    = unix.NLM_F_DUMP_INTR
)

func entry(t *testing.T, flags uint16, f ctguard.Flow) []byte {
	t.Helper()
	msg, err := createRequest(f)
	if err != nil {
		t.Fatal(err)
	}
	return part(typeNew, flags, 1, msg.Data)
}

func number(n int32) []byte { return binary.NativeEndian.AppendUint32(nil, uint32(n)) }

// TestDumpScripts covers kernel behavior that cannot be triggered on demand.
func TestDumpScripts(t *testing.T) {
	a, b := flow("10.244.1.1:1", vip4, podA), flow("10.244.1.1:2", vip4, podB)
	tcp := a
	tcp.Proto = unix.IPPROTO_TCP
	six := flow("[fd00::1]:1", vip6, pod6)
	done := part(unix.NLMSG_DONE, multi, 1, number(0))
	for _, tt := range []struct {
		name    string
		script  func(s *script)
		want    []ctguard.Flow
		wantErr error
	}{
		{"two datagrams", func(s *script) {
			s.datagram(entry(t, multi, a), entry(t, multi, b))
			s.datagram(done)
		}, []ctguard.Flow{a, b}, nil},
		{"done in the same datagram", func(s *script) {
			s.datagram(entry(t, multi, a), done)
		}, []ctguard.Flow{a}, nil},
		{"interrupted, flagged on an entry", func(s *script) {
			s.datagram(entry(t, multi, a), entry(t, multi|intr, b))
			s.datagram(done)
		}, []ctguard.Flow{a, b}, errInterrupted},
		{"interrupted, flagged at the end", func(s *script) {
			s.datagram(entry(t, multi, a))
			s.datagram(part(unix.NLMSG_DONE, multi|intr, 1, number(0)))
		}, []ctguard.Flow{a}, errInterrupted},
		{"overrun", func(s *script) {
			s.datagram(entry(t, multi, a), part(unix.NLMSG_OVERRUN, multi, 1, nil), done)
		}, []ctguard.Flow{a}, errInterrupted},
		{"error at the end", func(s *script) {
			s.datagram(entry(t, multi, a))
			s.datagram(part(unix.NLMSG_DONE, multi, 1, number(-int32(unix.ENOMEM))))
		}, []ctguard.Flow{a}, unix.ENOMEM},
		{"refused", func(s *script) {
			s.datagram(part(unix.NLMSG_ERROR, 0, 1, number(-int32(unix.EPERM))))
		}, nil, unix.EPERM},
		{"socket fails", func(s *script) {
			s.datagram(entry(t, multi, a))
			s.err = unix.ENOBUFS
		}, []ctguard.Flow{a}, unix.ENOBUFS},
		{"message longer than its datagram", func(s *script) {
			s.datagram(entry(t, multi, a)[:60])
		}, nil, unix.EBADMSG},
		{"UDP of both families", func(s *script) {
			s.datagram(entry(t, multi, tcp), entry(t, multi, a), entry(t, multi, six), done)
		}, []ctguard.Flow{a, six}, nil},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := new(script)
			tt.script(s)
			var got []ctguard.Flow
			var err error
			for f, ferr := range scripted(s).Flows(t.Context()) {
				if err = ferr; err == nil {
					got = append(got, f)
				}
			}
			if !errors.Is(err, tt.wantErr) {
				t.Errorf("error %v, want %v", err, tt.wantErr)
			}
			if diff := cmp.Diff(tt.want, got, compareAddrs); diff != "" {
				t.Errorf("flows (-want +got):\n%s", diff)
			}
		})
	}
}

// One failure does not stop the other deletions.
func TestKernelDeleteContinuesAfterError(t *testing.T) {
	n := newNamespace(t)
	valid := flow4(1, vip4, podA)
	invalid := flow4(2, vip4, pod6) // mixes IP families
	n.fill([]ctguard.Flow{valid})
	k := n.kernel()
	if _, err := k.Delete(t.Context(), invalid); err == nil {
		t.Error("no error for an invalid flow")
	}
	if deleted, err := k.Delete(t.Context(), valid); !deleted || err != nil {
		t.Errorf("Delete = %v, %v", deleted, err)
	}
}

func TestDialFails(t *testing.T) {
	k := scripted()
	k.ns = -1
	if _, err := k.Delete(t.Context(), flow4(1, vip4, podA)); !errors.Is(err, unix.EBADF) {
		t.Errorf("Delete: %v", err)
	}
	for _, err := range k.Flows(t.Context()) {
		if !errors.Is(err, unix.EMFILE) {
			t.Errorf("Flows: %v", err)
		}
	}
}

// FuzzMessages checks that parsing terminates and stays in bounds.
func FuzzMessages(f *testing.F) {
	f.Add(part(unix.NLMSG_DONE, multi, 1, number(0)))
	msg, err := createRequest(flow("10.244.1.1:1", vip4, podA))
	if err != nil {
		f.Fatal(err)
	}
	f.Add(part(typeNew, multi, 1, msg.Data))
	msg6, err := createRequest(flow("[fd00::1]:1", vip6, pod6))
	if err != nil {
		f.Fatal(err)
	}
	f.Add(part(typeNew, multi, 1, msg6.Data))
	f.Fuzz(func(t *testing.T, b []byte) {
		n := 0
		err := messages(b, func(h netlink.Header, data []byte) error {
			n += unix.NLMSG_HDRLEN + len(data)
			return errno(data)
		})
		if n > len(b) {
			t.Fatalf("read %d of %d bytes: %v", n, len(b), err)
		}
	})
}

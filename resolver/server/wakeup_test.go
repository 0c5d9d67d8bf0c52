//go:build linux

package server

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/sys/unix"
)

// eagerClient busy-polls its socket, so that its next query arrives while the reader is
// about to wait.
type eagerClient struct {
	t     testing.TB
	fd    int
	spins int
	query []byte
	buf   [512]byte
}

func newEagerClient(t testing.TB, to netip.AddrPort, name string, spins int) *eagerClient {
	t.Helper()
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = unix.Close(fd) })
	c := &eagerClient{t: t, fd: fd, spins: spins}
	c.query, err = query(name, dns.TypeA).Pack()
	if err != nil {
		t.Fatal(err)
	}
	if err := unix.Connect(fd, &unix.SockaddrInet4{Port: int(to.Port()), Addr: to.Addr().As4()}); err != nil {
		t.Fatal(err)
	}
	// Generous, because a lost wakeup never ends.
	if err := unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &unix.Timeval{Sec: 20}); err != nil {
		t.Fatal(err)
	}
	return c
}

// send sends n queries with random pauses.
func (c *eagerClient) send(rng *rand.Rand, n int) {
	for range n {
		for pause := rng.IntN(4) * rng.IntN(4000); pause > 0; pause-- {
			c.buf[0]++
		}
		if _, err := unix.Write(c.fd, c.query); err != nil {
			c.t.Error(err)
		}
	}
}

// receive reports whether n responses arrive.
func (c *eagerClient) receive(n int) bool {
	for spins := c.spins; n > 0; spins-- {
		flags := 0
		if spins > 0 {
			flags = unix.MSG_DONTWAIT
		}
		switch _, _, err := unix.Recvfrom(c.fd, c.buf[:], flags); {
		case err == nil:
			n--
			spins = c.spins
		case spins <= 0 && !errors.Is(err, unix.EINTR):
			c.t.Errorf("%d responses are missing: %v", n, err)
			return false
		}
	}
	return true
}

// A datagram that arrives while the reader is serving must wake it. Clients send
// nothing until they have their responses, so a lost wakeup makes them time out.
func TestNoWakeUpIsLost(t *testing.T) {
	const each = 200 * time.Millisecond
	for i, tt := range []struct{ procs, readers, clients int }{{1, 1, 1}, {2, 1, 1}, {4, 1, 1}, {1, 2, 3}, {4, 2, 3}} {
		t.Run(fmt.Sprintf("procs=%d,readers=%d,clients=%d", tt.procs, tt.readers, tt.clients), func(t *testing.T) {
			defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(tt.procs))
			srv := newTestServer(t, &fakeForwarder{answer: addressOf(t, 3600)})
			warm(t, srv, "hit.example.com.")
			bound := serve(t, srv, fmt.Sprintf("127.83.5.%d:0", i+1), tt.readers)
			spins := 0
			if tt.procs > 2 {
				spins = 500
			}
			var wg sync.WaitGroup
			for k := range tt.clients {
				c := newEagerClient(t, bound.addr, "hit.example.com.", spins)
				rng := rand.New(rand.NewPCG(uint64(i), uint64(k)))
				wg.Go(func() {
					for start := time.Now(); time.Since(start) < each; {
						n := 1 + rng.IntN(3)
						c.send(rng, n)
						if !c.receive(n) {
							return
						}
					}
				})
			}
			wg.Wait()
		})
	}
}

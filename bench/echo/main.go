// Command echo is the baseline for bench/run: a single-threaded UDP server that sets
// the QR bit and returns each datagram, so it costs only the kernel's socket path.
//
// With -answer it is the upstream of the caches under test. It answers A queries
// with 192.0.2.1 and all other types with NODATA.
//
//	echo -listen 10.99.0.1:53
//	echo -listen 10.99.0.2:53 -answer -ttl 3600
package main

import (
	"flag"
	"fmt"
	"net/netip"
	"os"
	"runtime"
	"runtime/debug"

	"github.com/dnsguard/dnsguard/bench/internal/socket"
	"github.com/dnsguard/dnsguard/internal/mmsg"
	"golang.org/x/sys/unix"
)

// batchLen is the number of datagrams per system call, the same as the generator's.
const batchLen = 64

func main() {
	listen := flag.String("listen", "127.0.0.1:5300", "`address:port` to serve")
	answer := flag.Bool("answer", false, "answer as a DNS server instead of echoing")
	ttl := flag.Uint("ttl", 3600, "TTL of answers, `seconds`")
	flag.Parse()

	addr, err := netip.ParseAddrPort(*listen)
	if err == nil {
		reply := echo
		if *answer {
			reply = answerer(uint32(*ttl))
		}
		err = serve(addr, reply)
	}
	fmt.Fprintln(os.Stderr, "echo:", err)
	os.Exit(1)
}

// serve answers each datagram with what reply leaves in its buffer. It returns only
// on error.
func serve(addr netip.AddrPort, reply func(buf []byte, n int) int) error {
	fd, err := socket.Listen(addr)
	if err != nil {
		return err
	}
	// The loop is single-threaded and does not allocate, so the garbage collector and the
	// scheduler can be kept out of the measurement.
	runtime.LockOSThread()
	debug.SetGCPercent(-1)

	in := mmsg.NewBatch(mmsg.Config{Len: batchLen, Size: 1232, Peers: true})
	out := make([]mmsg.Header, 0, batchLen)
	for {
		n, errno := in.Recv(uintptr(fd), unix.MSG_WAITFORONE)
		if errno != 0 {
			return fmt.Errorf("receive on %v: %w", addr, errno)
		}
		out = out[:0]
		for i := range n {
			msg, _ := in.Datagram(i)
			if size := reply(in.Buffer(i), len(msg)); size > 0 {
				out = append(out, in.Reply(i, size))
			}
		}
		// Skip datagrams that cannot be sent: their client has gone.
		for rest := out; len(rest) > 0; {
			sent, errno := mmsg.Send(uintptr(fd), rest, 0)
			if errno != 0 {
				sent = 1
			}
			rest = rest[sent:]
		}
	}
}

// echo turns the first n bytes of buf into a response.
func echo(buf []byte, n int) int {
	if n > 2 {
		buf[2] |= 0x80
	}
	return n
}

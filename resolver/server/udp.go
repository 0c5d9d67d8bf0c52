//go:build linux

package server

import (
	"bytes"
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"os"
	"sync/atomic"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/internal/util/mmsg"
	"github.com/dnsguard/dnsguard/resolver"
)

// Each reader owns one batch of about 150 KiB, whose buffers are reused for the
// responses.
const (
	// batchLen bounds how long one RawSyscall keeps its P: receiving 64
	// small datagrams takes the kernel about 60 us.
	batchLen = 64
	// datagramLen is far above any real query, even with EDNS padding. Longer datagrams
	// are cut, and get FORMERR if that damages them.
	datagramLen = 2048
	// controlLen holds one IP_PKTINFO or IPV6_PKTINFO message.
	controlLen = 64
)

// udpReader serves one UDP socket. It waits in the runtime's poller, which costs half
// the CPU of a blocking read at typical rates (docs/design/socket-io.md).
type udpReader struct {
	server *Server
	conn   *net.UDPConn
	raw    syscall.RawConn
	in     *mmsg.Batch
	out    []mmsg.Header // responses, in the buffers of in
	buf    []byte        // the latest response
	long   unix.Iovec    // points to buf if the response is too long for in

	req     resolver.Request
	current int // index in the batch of the query in req

	started   time.Time
	busySince atomic.Int64 // in ns after started; see Server.Delay

	// Callbacks for raw and their results. They are created once so that a batch does not
	// allocate.
	readFunc    func(fd uintptr) bool
	receiveFunc func(fd uintptr)
	sendFunc    func(fd uintptr)
	received    int
	errno       syscall.Errno
}

func newUDPReader(s *Server, conn *net.UDPConn) (*udpReader, error) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return nil, err
	}
	u := &udpReader{
		server:  s,
		conn:    conn,
		raw:     raw,
		out:     make([]mmsg.Header, 0, batchLen),
		started: time.Now(),
	}
	u.req = resolver.Request{Transport: resolver.UDP, Defer: u.deferCurrent}
	u.readFunc = u.read
	u.receiveFunc = u.receive
	u.sendFunc = u.sendAll

	controlSize := 0
	if conn.LocalAddr().(*net.UDPAddr).IP.IsUnspecified() { // only such a socket gets PKTINFO; see setUDP
		controlSize = controlLen
	}
	u.in = mmsg.NewBatch(batchLen, datagramLen, controlSize)
	return u, nil
}

// read is the callback of RawConn.Read. It receives a batch, and returns true to pass that batch or
// an error to run, or false to wait for more datagrams.
//
// A single datagram means that the queue is now empty, so read serves it and lets
// RawConn.Read wait, which saves one of five system calls. No wakeup is lost: the
// poller reports everything that has arrived since that call to Read began.
func (u *udpReader) read(fd uintptr) bool {
	u.receiveFunc(fd)
	if u.errno == 0 && u.received == 1 {
		u.serve()
		return false
	}
	if u.errno != 0 {
		u.busySince.Store(0)
	}
	return u.errno != unix.EAGAIN
}

func (u *udpReader) receive(fd uintptr) { u.received, u.errno = u.in.Recv(fd) }

const (
	// errorPause prevents a busy loop if every read fails, for example because of an LSM.
	errorPause = 20 * time.Millisecond
	// maxDrained batches exceed any receive queue. The bound ends a drain under a flood.
	maxDrained = 1000
)

// run serves the socket until it is closed, or until Shutdown sets a deadline and the
// queue is empty.
func (u *udpReader) run() {
	for {
		err := u.raw.Read(u.readFunc)
		switch {
		case errors.Is(err, os.ErrDeadlineExceeded):
			u.drain()
			return
		case errors.Is(err, net.ErrClosed):
			return
		case err != nil || u.errno != 0:
			time.Sleep(errorPause)
		default:
			u.serve()
		}
	}
}

// drain serves the datagrams that are already queued.
func (u *udpReader) drain() {
	for range maxDrained {
		err := u.raw.Control(u.receiveFunc)
		if err != nil || u.errno != 0 {
			return
		}
		u.serve()
	}
}

// congested reports whether the socket's receive buffer is more than half full.
func (u *udpReader) congested() bool {
	info := memInfo(u.conn)
	return info[unix.SK_MEMINFO_RMEM_ALLOC] > info[unix.SK_MEMINFO_RCVBUF]/2
}

// serve answers the received batch.
func (u *udpReader) serve() {
	// While the socket is congested, the busy period continues from one batch to the next.
	u.busySince.CompareAndSwap(0, int64(time.Since(u.started)))
	if u.received < batchLen || !u.congested() {
		defer u.busySince.Store(0)
	}

	for i := range u.received {
		peer := sockaddr(u.in.Peer(i))
		client, access := u.server.config.Admit(peer, resolver.UDP, 0)
		if access == Deny || peer.Port() == 0 { // nothing can be sent to port 0
			continue
		}
		unpinInterface(u.in.Control(i))

		u.current = i
		u.req.Msg = u.in.Datagram(i)
		u.req.Client = client
		u.req.CacheOnly = access == CacheOnly
		res := u.server.resolver.Resolve(&u.req, u.buf)
		if res.Action != resolver.Reply {
			continue
		}

		u.buf = res.Msg
		u.out = append(u.out, u.in.Reply(i, len(u.buf)))
		copied := copy(u.in.Buffer(i), u.buf)
		if copied < len(u.buf) {
			// It is too long for the batch. Send it from buf, before the next response overwrites
			// that.
			u.long.Base = &u.buf[0]
			u.long.SetLen(len(u.buf))
			u.out[len(u.out)-1].Iov = &u.long
			u.flush()
		}
	}
	u.flush()
}

// flush sends the queued responses.
func (u *udpReader) flush() {
	if len(u.out) == 0 {
		return
	}
	if err := u.raw.Control(u.sendFunc); err != nil { // the socket is closed
		u.server.sendErrors.Add(uint64(len(u.out)))
	}
	u.out = u.out[:0]
}

// sendAll sends the responses, counting and skipping those that the kernel rejects.
//
// It never waits for buffer space. The buffer fills with responses to unreachable or
// spoofed neighbours, which the kernel holds for about 3 s (arp(7)), and waiting would
// stall all clients.
func (u *udpReader) sendAll(fd uintptr) {
	for out := u.out; len(out) > 0; {
		n, errno := mmsg.Send(fd, out)
		switch {
		case errno == unix.EAGAIN:
			u.server.sendErrors.Add(uint64(len(out)))
			return
		case errno != 0:
			u.server.sendErrors.Add(1)
			n = 1
		}
		out = out[n:]
	}
}

// udpResponder holds the addresses of a pending query, which the next batch would overwrite.
type udpResponder struct {
	reader *udpReader
	to     unix.RawSockaddrInet6
	local  []byte // the PKTINFO control message, on a wildcard socket
}

// deferCurrent provides [resolver.Request.Defer].
func (u *udpReader) deferCurrent() resolver.Responder {
	u.server.running.Add(1)
	return &udpResponder{reader: u, to: *u.in.Peer(u.current), local: bytes.Clone(u.in.Control(u.current))}
}

// Respond implements resolver.Responder. Like sendAll, it never waits for buffer space.
func (w *udpResponder) Respond(res resolver.Result) bool {
	u := w.reader
	defer u.server.running.Done()

	iov := unix.Iovec{Base: &res.Msg[0]}
	iov.SetLen(len(res.Msg))
	h := mmsg.Header{Msghdr: unix.Msghdr{
		Name:    (*byte)(unsafe.Pointer(&w.to)),
		Namelen: unix.SizeofSockaddrInet6,
		Iov:     &iov,
	}}
	h.SetIovlen(1)
	if len(w.local) > 0 {
		h.Control = &w.local[0]
		h.SetControllen(len(w.local))
	}

	errno := unix.EBADF // if the socket is closed
	_ = u.raw.Control(func(fd uintptr) { _, errno = mmsg.Send(fd, []mmsg.Header{h}) })
	if errno != 0 {
		u.server.sendErrors.Add(1)
	}
	return errno == 0
}

// unpinInterface clears the interface index of a PKTINFO message so that the reply
// follows the routing table. Link-local IPv6 addresses need the index and keep it.
func unpinInterface(c []byte) {
	if len(c) < unix.SizeofCmsghdr {
		return
	}
	h := (*unix.Cmsghdr)(unsafe.Pointer(&c[0]))
	data := c[unix.CmsgLen(0):]
	switch {
	case h.Level == unix.IPPROTO_IP && h.Type == unix.IP_PKTINFO && len(data) >= unix.SizeofInet4Pktinfo:
		(*unix.Inet4Pktinfo)(unsafe.Pointer(&data[0])).Ifindex = 0
	case h.Level == unix.IPPROTO_IPV6 && h.Type == unix.IPV6_PKTINFO && len(data) >= unix.SizeofInet6Pktinfo:
		info := (*unix.Inet6Pktinfo)(unsafe.Pointer(&data[0]))
		if !netip.AddrFrom16(info.Addr).IsLinkLocalUnicast() {
			info.Ifindex = 0
		}
	}
}

// sockaddr converts a raw socket address. IPv4-mapped addresses become IPv4.
func sockaddr(sa *unix.RawSockaddrInet6) netip.AddrPort {
	port := binary.BigEndian.Uint16((*[2]byte)(unsafe.Pointer(&sa.Port))[:]) // at the same offset in both families
	if sa.Family == unix.AF_INET {
		in := (*unix.RawSockaddrInet4)(unsafe.Pointer(sa))
		return netip.AddrPortFrom(netip.AddrFrom4(in.Addr), port)
	}
	return netip.AddrPortFrom(netip.AddrFrom16(sa.Addr).Unmap(), port)
}

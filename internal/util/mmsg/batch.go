package mmsg

import (
	"unsafe"

	"golang.org/x/sys/unix"
)

// Config sets the dimensions of a Batch.
type Config struct {
	Len     int  // number of datagrams
	Size    int  // buffer size per datagram, in bytes
	Peers   bool // record source addresses; not needed for connected sockets
	Control int  // control message buffer size per datagram, in bytes
}

// Batch holds the buffers for receiving datagrams. With Config.Peers, a reply can reuse the header
// and buffer of its request.
type Batch struct {
	Headers []Header
	iovs    []unix.Iovec
	buffers [][]byte
	peers   []unix.RawSockaddrInet6 // also large enough for IPv4
	control int
	used    int // the first used headers must be reset before the next Recv
}

// cacheLine is the size of a CPU cache line on amd64 and arm64, in bytes.
const cacheLine = 64

// NewBatch allocates a Batch.
func NewBatch(c Config) *Batch {
	b := &Batch{
		Headers: make([]Header, c.Len),
		iovs:    make([]unix.Iovec, c.Len),
		buffers: make([][]byte, c.Len),
		control: c.Control,
		used:    c.Len,
	}
	if c.Peers {
		b.peers = make([]unix.RawSockaddrInet6, c.Len)
	}
	control := make([]byte, c.Len*c.Control)
	// Space the buffers an odd number of cache lines apart. With a power of two they would all map
	// to the same few sets of the L1 cache and evict each other.
	stride := (c.Size + cacheLine - 1) / cacheLine * cacheLine
	if stride/cacheLine%2 == 0 {
		stride += cacheLine
	}
	buffers := make([]byte, c.Len*stride)
	for i := range b.Headers {
		b.buffers[i] = buffers[i*stride:][:c.Size:c.Size]
		b.iovs[i].Base = unsafe.SliceData(b.buffers[i])
		h := &b.Headers[i]
		h.Iov = &b.iovs[i]
		h.SetIovlen(1)
		if c.Peers {
			h.Name = (*byte)(unsafe.Pointer(&b.peers[i]))
		}
		if c.Control > 0 {
			h.Control = &control[i*c.Control]
		}
	}
	return b
}

// Recv overwrites the batch with new datagrams. Its results are those of the function Recv.
func (b *Batch) Recv(fd uintptr, flags int) (int, unix.Errno) {
	// At low rates most batches hold one datagram, so reset only the headers that were used.
	for i := range b.used {
		b.iovs[i].SetLen(len(b.buffers[i]))
		h := &b.Headers[i]
		h.Flags = 0
		if b.peers != nil {
			h.Namelen = unix.SizeofSockaddrInet6
		}
		if b.control > 0 {
			h.SetControllen(b.control)
		}
	}
	n, errno := Recv(fd, b.Headers, flags)
	// After an error the kernel may have partly written one more header.
	b.used = min(n+1, len(b.Headers))
	return n, errno
}

// Datagram returns datagram i, and whether it was truncated to fit its buffer.
func (b *Batch) Datagram(i int) (msg []byte, truncated bool) {
	h := &b.Headers[i]
	return b.buffers[i][:min(int(h.Len), len(b.buffers[i]))], h.Flags&unix.MSG_TRUNC != 0
}

// Buffer returns the full buffer of datagram i.
func (b *Batch) Buffer(i int) []byte { return b.buffers[i] }

// Peer returns the source address of datagram i. Check its Family: it may be an IPv4 address.
func (b *Batch) Peer(i int) *unix.RawSockaddrInet6 { return &b.peers[i] }

// Control returns the control messages of datagram i.
func (b *Batch) Control(i int) []byte {
	h := &b.Headers[i]
	return unsafe.Slice(h.Control, min(int(h.Controllen), b.control))
}

// Reply returns a header that sends the first n bytes of buffer i to the source of datagram i, with
// the same control messages. It is valid until the next Recv.
func (b *Batch) Reply(i, n int) Header {
	b.iovs[i].SetLen(n)
	return b.Headers[i]
}

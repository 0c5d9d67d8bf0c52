//go:build linux

package mmsg

import (
	"unsafe"

	"golang.org/x/sys/unix"
)

// Batch holds the buffers for receiving datagrams. A reply can reuse the header and buffer of its
// request.
type Batch struct {
	Headers     []Header
	iovs        []unix.Iovec
	buffers     [][]byte
	peers       []unix.RawSockaddrInet6 // also large enough for IPv4
	controlSize int
	used        int // the first used headers must be reset before the next Recv
}

// cacheLine is the size of a CPU cache line on amd64 and arm64, in bytes.
const cacheLine = 64

// NewBatch allocates a Batch for n datagrams. Each has size bytes for its data, and controlSize
// bytes for its control messages.
func NewBatch(n, size, controlSize int) *Batch {
	b := &Batch{
		Headers:     make([]Header, n),
		iovs:        make([]unix.Iovec, n),
		buffers:     make([][]byte, n),
		peers:       make([]unix.RawSockaddrInet6, n),
		controlSize: controlSize,
		used:        n,
	}
	control := make([]byte, n*controlSize)
	// Space the buffers an odd number of cache lines apart. With a power of two they would all map
	// to the same few sets of the L1 cache and evict each other.
	stride := (size + cacheLine - 1) / cacheLine * cacheLine
	if stride/cacheLine%2 == 0 {
		stride += cacheLine
	}
	buffers := make([]byte, n*stride)
	for i := range b.Headers {
		b.buffers[i] = buffers[i*stride:][:size:size]
		b.iovs[i].Base = unsafe.SliceData(b.buffers[i])
		h := &b.Headers[i]
		h.Iov = &b.iovs[i]
		h.SetIovlen(1)
		h.Name = (*byte)(unsafe.Pointer(&b.peers[i]))
		if controlSize > 0 {
			h.Control = &control[i*controlSize]
		}
	}
	return b
}

// Recv overwrites the batch with new datagrams and returns their number, or EAGAIN if there are
// none.
func (b *Batch) Recv(fd uintptr) (int, unix.Errno) {
	// The kernel overwrites the lengths and flags of the headers that it fills. At low rates most
	// batches hold one datagram, so reset only those.
	for i := range b.used {
		b.iovs[i].SetLen(len(b.buffers[i]))
		h := &b.Headers[i]
		h.Flags = 0
		h.Namelen = unix.SizeofSockaddrInet6
		h.SetControllen(b.controlSize)
	}
	n, errno := call(unix.SYS_RECVMMSG, fd, b.Headers)
	// After an error the kernel may have partly written one more header.
	b.used = min(n+1, len(b.Headers))
	return n, errno
}

// Datagram returns datagram i, truncated to the size of its buffer.
func (b *Batch) Datagram(i int) []byte {
	return b.buffers[i][:min(int(b.Headers[i].Len), len(b.buffers[i]))]
}

// Buffer returns the full buffer of datagram i.
func (b *Batch) Buffer(i int) []byte { return b.buffers[i] }

// Peer returns the source address of datagram i. Check its Family: it may be an IPv4 address.
func (b *Batch) Peer(i int) *unix.RawSockaddrInet6 { return &b.peers[i] }

// Control returns the control messages of datagram i. They are empty if controlSize is 0.
func (b *Batch) Control(i int) []byte {
	h := &b.Headers[i]
	return unsafe.Slice(h.Control, min(int(h.Controllen), b.controlSize))
}

// Reply returns a header that sends the first n bytes of buffer i to the source of datagram i, with
// the same control messages. It is valid until the next Recv.
func (b *Batch) Reply(i, n int) Header {
	b.iovs[i].SetLen(n)
	return b.Headers[i]
}

//go:build linux

package datapath

import (
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"unsafe"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"
)

// ring is the consumer of a BPF ring buffer (Documentation/bpf/ringbuf.rst). It waits in the
// runtime's poller. cilium/ebpf's reader blocks a thread instead, which was measured to cost four
// times the CPU at low rates.
type ring struct {
	file *os.File
	raw  syscall.RawConn
	size uint64

	mu       sync.Mutex
	consumer []byte // a page with the consumer position; nil after close
	producer []byte // a page with the producer position, then the data, mapped twice
}

func newRing(m *ebpf.Map) (*ring, error) {
	fd, err := unix.FcntlInt(uintptr(m.FD()), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("open %v: %w", m, err)
	}
	err = unix.SetNonblock(fd, true) // makes os.NewFile register it with the poller
	r := &ring{file: os.NewFile(uintptr(fd), "ringbuf"), size: uint64(m.MaxEntries())}
	if err == nil {
		err = r.mmap(fd)
	}
	if err == nil {
		r.raw, err = r.file.SyscallConn()
	}
	if err != nil {
		r.close()
		return nil, fmt.Errorf("open %v: %w", m, err)
	}
	return r, nil
}

func (r *ring) mmap(fd int) (err error) {
	page := os.Getpagesize()
	r.consumer, err = unix.Mmap(fd, 0, page, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		return err
	}
	// The kernel maps the data twice, so that a record that wraps around is contiguous.
	r.producer, err = unix.Mmap(fd, int64(page), page+2*int(r.size), unix.PROT_READ, unix.MAP_SHARED)
	return err
}

// next passes the oldest record to f, which must not retain it. It returns false if there is none.
func (r *ring) next(f func(record []byte)) (found bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.consumer == nil {
		return false
	}

	start := position(r.consumer)
	end := position(r.producer)
	data := r.producer[len(r.consumer):]
	for !found && start.Load() < end.Load() {
		record := data[start.Load()&(r.size-1):]
		header := atomic.LoadUint32((*uint32)(unsafe.Pointer(&record[0])))
		if header&unix.BPF_RINGBUF_BUSY_BIT != 0 {
			break // a program is still writing the record
		}

		length := header &^ unix.BPF_RINGBUF_DISCARD_BIT
		found = header&unix.BPF_RINGBUF_DISCARD_BIT == 0
		if found {
			f(record[unix.BPF_RINGBUF_HDR_SZ:][:length])
		}
		size := unix.BPF_RINGBUF_HDR_SZ + uint64(length)
		start.Add((size + 7) &^ 7) // records are aligned to 8 bytes
	}
	return found
}

// empty reports whether all records have been consumed.
func (r *ring) empty() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.consumer == nil || position(r.consumer).Load() >= position(r.producer).Load()
}

// position returns the consumer's or the producer's position, given its page.
func position(page []byte) *atomic.Uint64 { return (*atomic.Uint64)(unsafe.Pointer(&page[0])) }

// wait calls read whenever there may be records, until the ring is closed. The poller is
// edge-triggered, so read must consume all of them.
func (r *ring) wait(read func()) error {
	return r.raw.Read(func(uintptr) bool {
		read()
		return false
	})
}

func (r *ring) close() {
	if r == nil {
		return
	}
	go func() { _ = r.file.Close() }() // blocks for as long as wait's callback hangs
	r.mu.Lock()
	defer r.mu.Unlock()
	_ = unix.Munmap(r.consumer)
	_ = unix.Munmap(r.producer)
	r.consumer = nil
}

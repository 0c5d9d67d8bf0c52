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

// ring is the reader's side of a BPF ring buffer. It waits in the runtime's poller:
// cilium/ebpf's reader keeps a thread for that, which costs four times the CPU at low rates.
type ring struct {
	file *os.File
	raw  syscall.RawConn

	mu       sync.Mutex // guards what follows
	consumer []byte     // a page with our position
	producer []byte     // a page with the kernel's position, then the data twice
	size     uint64
}

func newRing(m *ebpf.Map) (*ring, error) {
	page, size := os.Getpagesize(), int(m.MaxEntries())
	own, err := unix.FcntlInt(uintptr(m.FD()), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("ring buffer: %w", err)
	}
	if err := unix.SetNonblock(own, true); err != nil { // or os.File blocks a thread
		return nil, fmt.Errorf("ring buffer: %w", err)
	}
	r := &ring{file: os.NewFile(uintptr(own), "ringbuf"), size: uint64(size)}
	r.consumer, err = unix.Mmap(own, 0, page, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err == nil {
		r.producer, err = unix.Mmap(own, int64(page), page+2*size, unix.PROT_READ, unix.MAP_SHARED)
	}
	if err == nil {
		r.raw, err = r.file.SyscallConn()
	}
	if err != nil {
		return nil, fmt.Errorf("ring buffer: %w", err)
	}
	return r, nil
}

// Bits of a record's length (BPF_RINGBUF_BUSY_BIT, BPF_RINGBUF_DISCARD_BIT).
const (
	recordBusy    = 1 << 31
	recordDiscard = 1 << 30
	recordHeader  = 8
)

// take hands up to n records to f, and returns how many.
func (r *ring) take(n int, f func(record []byte)) (taken int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.consumer == nil {
		return 0
	}
	position := (*uint64)(unsafe.Pointer(&r.consumer[0]))
	end := (*uint64)(unsafe.Pointer(&r.producer[0]))
	data := r.producer[len(r.producer)-2*int(r.size):]
	for at := atomic.LoadUint64(position); taken < n && at < atomic.LoadUint64(end); taken++ {
		record := data[at&(r.size-1):]
		length := atomic.LoadUint32((*uint32)(unsafe.Pointer(&record[0])))
		if length&recordBusy != 0 {
			break
		}
		if length&recordDiscard == 0 {
			f(record[recordHeader : recordHeader+length])
		}
		at += (uint64(length&^recordDiscard) + recordHeader + 7) &^ 7
		atomic.StoreUint64(position, at)
	}
	return taken
}

// unread reports whether there is anything to take.
func (r *ring) unread() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.consumer != nil &&
		atomic.LoadUint64((*uint64)(unsafe.Pointer(&r.consumer[0]))) < atomic.LoadUint64((*uint64)(unsafe.Pointer(&r.producer[0])))
}

// wait calls read whenever there may be records, until the ring is closed.
func (r *ring) wait(read func()) error {
	return r.raw.Read(func(uintptr) bool {
		read()
		return false // to the poller, which tells what came since this call to Read began
	})
}

func (r *ring) close() error {
	err := r.file.Close()
	r.mu.Lock()
	defer r.mu.Unlock()
	_, _ = unix.Munmap(r.consumer), unix.Munmap(r.producer)
	r.consumer = nil
	return err
}

package datapath

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"runtime"
	"sync"
	"sync/atomic"
	"time"
	"unsafe"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/rlimit"
	"golang.org/x/sys/unix"
)

// Config is what does not change while a Tap lives.
type Config struct {
	// Alive is how old the heartbeat may be: the kernel leaves every query alone then. At
	// least 500 ms; 0: one second.
	Alive time.Duration
	// Twins returns the addresses of the node's other pods with the same namespace, labels
	// and service account as the client's. While the upstream is down, a client without a
	// proof inherits a twin's. It must not block. nil: there are none.
	Twins func(client netip.Addr) []netip.Addr
	// Clsact attaches by clsact filters also where the kernel has tcx: for tests.
	Clsact bool
}

// Settings can change at any time.
type Settings struct {
	Servers []netip.Addr // whose port 53 is served over UDP; at most 32
	// Endpoints are behind the servers' addresses. Clients on the node itself are served on
	// the links that lead there: see Priority.
	Endpoints []netip.Addr
	Exclude   []netip.Prefix // clients that are left alone
	// Special are clients that only the daemon answers, so that it sees all of their queries.
	Special []netip.Addr
}

// Handler answers queries. But for Retry, each of its methods is called by one goroutine at a time.
type Handler interface {
	// Serve works on a query. It appends the answer to dst, or keeps the query and calls
	// Answer later, once.
	Serve(q *Query, dst []byte) (answer []byte, keeps bool)
	// Served is called after each batch, before its answers leave.
	Served(n int, took time.Duration)
	// Retry counts a query that was asked in vain and is given back: the upstream gets it again. It
	// reports whether that is not too often.
	Retry(q *Query) bool
	// Used tells that the kernel has given the answer to a question since the last call.
	Used(name []byte, qtype uint16)
}

// What New's errors wrap, where the cause is known.
var (
	ErrPermission   = errors.New("not permitted")
	ErrNotSupported = errors.New("not supported by this kernel")
)

// Tap answers queries at the node's end of pods' links.
type Tap struct {
	conf    Config
	began   time.Time
	epoch   uint64 // began as CLOCK_MONOTONIC, ns
	objects programObjects
	control *programControl
	ring    *ring
	handler Handler
	answers answers
	links   links
	direct  *socket // answers
	late    *socket // answers to queries that went the ordinary way, too
	back    *socket // queries
	buffers sync.Pool

	mu      sync.Mutex // guards what follows
	queries []*Query   // all that were made
	free    []*Query

	reading  atomic.Int64         // since when the reader works on a batch; 0: it does not
	answered atomic.Int64         // when the handler last had a good answer to a query that it had kept
	last     atomic.Pointer[Hits] // once the maps are closed
	// unanswered tells the name (its checksum) that the upstream was asked for in vain, since its last answer.
	unanswered atomic.Uint32

	serving atomic.Bool
	stop    sync.Once
	closing chan struct{} // Close was called
	ended   chan struct{} // and no query is open any more
	closed  chan struct{} // and Serve has returned
}

// New loads the programs. They do nothing yet.
func New(conf Config) (*Tap, error) {
	conf.Alive = max(cmp.Or(conf.Alive, time.Second), 500*time.Millisecond)
	t := &Tap{conf: conf, began: time.Now(), closing: make(chan struct{}), ended: make(chan struct{}), closed: make(chan struct{})}
	var clock unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_MONOTONIC, &clock); err != nil {
		return nil, err
	}
	t.epoch = uint64(clock.Nano()) //nolint:gosec // positive
	t.buffers.New = func() any { b := make([]byte, 0, 2048); return &b }
	if err := t.load(); err != nil {
		return nil, explain(err)
	}
	return t, nil
}

func (t *Tap) load() (err error) {
	defer func() {
		if err != nil {
			_ = t.release()
		}
	}()
	// Before 5.11 maps count as locked memory. Without the capability the limit may still do.
	_ = rlimit.RemoveMemlock()
	spec, err := loadProgram()
	if err != nil {
		return err
	}
	if err := spec.Variables["heartbeat"].Set(int64(t.conf.Alive)); err != nil {
		return err
	}
	if err := spec.LoadAndAssign(&t.objects, nil); err != nil {
		return err
	}
	control, err := t.share(t.objects.Controls)
	if err != nil {
		return err
	}
	t.control = (*programControl)(unsafe.Pointer(&control[0]))
	hits, err := t.share(t.objects.Hits)
	if err != nil {
		return err
	}
	t.answers.init(t.objects.Answers, unsafe.Slice((*uint64)(unsafe.Pointer(&hits[0])), t.objects.Hits.MaxEntries()))
	if err := t.links.init(&t.objects, t.conf.Clsact); err != nil {
		return err
	}
	if t.ring, err = newRing(t.objects.Misses); err != nil {
		return err
	}
	for s, mark := range map[**socket]int{&t.direct: 0, &t.late: markLate, &t.back: markGivenBack} {
		if *s, err = newSocket(mark); err != nil {
			return err
		}
	}
	return nil
}

// share returns the memory of an array map, which lives as long as the Tap.
func (t *Tap) share(m *ebpf.Map) ([]byte, error) {
	page := os.Getpagesize()
	size := (int(m.MaxEntries()*m.ValueSize()) + page - 1) / page * page
	b, err := unix.Mmap(m.FD(), 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		return nil, fmt.Errorf("map memory: %w", err)
	}
	runtime.AddCleanup(t, func(b []byte) { _ = unix.Munmap(b) }, b)
	return b, nil
}

// explain says what an operator can do about an error of New.
func explain(err error) error {
	var refused *ebpf.VerifierError
	switch {
	case errors.As(err, &refused):
		return fmt.Errorf("load the tap: %w: its verifier refuses the program; pods' DNS takes the ordinary path, not cached. "+
			"Linux 5.10 is needed, and before 6.12 the capability PERFMON: %w", ErrNotSupported, err)
	case errors.Is(err, fs.ErrPermission):
		return fmt.Errorf("load the tap: %w: give the container the capabilities BPF, NET_ADMIN and NET_RAW (before Linux 6.12 also PERFMON, "+
			"before 5.11 also SYS_RESOURCE), and a seccomp profile, SCC and SELinux type (spc_t) that allow bpf(2); until then pods' DNS takes the ordinary path, not cached: %w", ErrPermission, err)
	case errors.Is(err, ebpf.ErrNotSupported), errors.Is(err, unix.EINVAL), errors.Is(err, unix.ENOSYS):
		return fmt.Errorf("load the tap: %w: Linux 5.10 is needed; pods' DNS takes the ordinary path, not cached: %w", ErrNotSupported, err)
	}
	return fmt.Errorf("load the tap: %w", err)
}

// since returns the time since the Tap was made, and now the kernel's clock.
func (t *Tap) since() time.Duration { return time.Since(t.began) }
func (t *Tap) now() uint64          { return t.at(t.since()) }

func (t *Tap) at(d time.Duration) uint64 { return t.epoch + uint64(d) } //nolint:gosec // positive

// Serve follows the node's links and hands their misses to h, until the Tap is closed.
func (t *Tap) Serve(h Handler) error {
	defer close(t.closed)
	t.handler = h
	t.serving.Store(true)
	var running sync.WaitGroup
	running.Go(t.keep)
	running.Go(t.links.follow)
	err := t.ring.wait(newReader(t).read)
	failed := false
	t.stop.Do(func() { // nobody has called Close
		failed = true
		close(t.closing)
	})
	<-t.ended
	t.links.close()
	running.Wait()
	if !failed {
		return nil
	}
	return fmt.Errorf("read the tap's ring buffer: %w", err)
}

// closeWithin bounds how long Close waits for queries. By then the last was given back long ago, and the
// handler has mostly answered, too.
const closeWithin = 2500 * time.Millisecond

// Close takes no more queries, ends those that were taken, lets go of the links, which are needed to
// give queries back, and frees everything.
func (t *Tap) Close() error {
	if t.serving.Load() {
		t.stop.Do(func() { close(t.closing) })
		select {
		case <-t.ended:
		case <-time.After(closeWithin):
		}
	}
	t.links.close()
	released := make(chan error, 1)
	go func() {
		err := t.release()
		if t.serving.Load() {
			<-t.closed
		}
		released <- err
	}()
	select {
	case err := <-released:
		return err
	case <-time.After(closeWithin):
		return errors.New("close the tap: its handler hangs")
	}
}

// release frees what load has made, as far as it came.
func (t *Tap) release() (err error) {
	if hits := t.Hits(); t.objects.Outcomes != nil {
		t.last.CompareAndSwap(nil, &hits)
	}
	if t.ring != nil {
		err = t.ring.close()
	}
	for _, s := range []*socket{t.direct, t.late, t.back} {
		if s != nil {
			err = errors.Join(err, s.file.Close())
		}
	}
	return errors.Join(err, t.objects.Close())
}

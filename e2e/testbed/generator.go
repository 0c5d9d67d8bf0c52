//go:build linux

package testbed

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"strconv"
	"time"

	"golang.org/x/sys/unix"
)

// The DNS header (RFC 1035, section 4.1.1).
const (
	headerLen     = 12
	flagResponse  = 0x8000
	flagTruncated = 0x0200
	rcodeMask     = 0x000f
)

// burst limits the sends between two polls, so that catching up after a pause does
// not overflow the socket buffers.
const burst = 32

// generator runs one Load on the calling thread.
type generator struct {
	load      Load
	templates [][]byte
	result    *LoadResult

	epoll, timer, wake int         // file descriptors
	conns              []*loadConn // fixed sockets, by query number modulo their count
	byFD               []*loadConn // open sockets, by file descriptor
	waiting            []*loadConn // by query number: the socket that a query waits on
	oldest             int         // all earlier queries have completed
	pending            int         // queries in flight
	start              time.Time
	now                time.Duration // since start; read before sending and before receiving
	query, answer      []byte        // scratch
}

func newGenerator(l Load, templates [][]byte) (_ *generator, err error) {
	g := &generator{
		load:      l,
		templates: templates,
		epoll:     -1,
		timer:     -1,
		wake:      -1,
		conns:     make([]*loadConn, l.Sockets),
		waiting:   make([]*loadConn, l.Queries),
		answer:    make([]byte, 1<<16),
		result: &LoadResult{
			Rcodes:   make(map[int]int),
			interval: time.Second / time.Duration(l.Rate),
			took:     make([]time.Duration, l.Queries),
		},
	}
	defer func() {
		if err != nil {
			g.close()
		}
	}()
	g.epoll, err = unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("create an epoll instance: %w", err)
	}
	g.timer, err = unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_CLOEXEC|unix.TFD_NONBLOCK)
	if err != nil {
		return nil, fmt.Errorf("make a timer: %w", err)
	}
	g.wake, err = unix.Eventfd(0, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK)
	if err != nil {
		return nil, fmt.Errorf("create an eventfd: %w", err)
	}
	for _, fd := range []int{g.timer, g.wake} {
		if err := g.watch(fd, unix.EPOLLIN); err != nil {
			return nil, err
		}
	}
	return g, nil
}

// watch adds a descriptor to the epoll instance.
func (g *generator) watch(fd int, events uint32) error {
	event := unix.EpollEvent{Events: events, Fd: int32(fd)}
	if err := unix.EpollCtl(g.epoll, unix.EPOLL_CTL_ADD, fd, &event); err != nil {
		return fmt.Errorf("watch a descriptor: %w", err)
	}
	return nil
}

func (g *generator) close() {
	for _, c := range g.byFD {
		if c != nil {
			g.drop(c)
		}
	}
	for _, fd := range []int{g.wake, g.timer, g.epoll} {
		if fd >= 0 {
			_ = unix.Close(fd)
		}
	}
}

// run sends and receives until every query has ended or ctx is done.
func (g *generator) run(ctx context.Context) error {
	woken := make(chan struct{})
	stop := context.AfterFunc(ctx, func() {
		defer close(woken)
		_, _ = unix.Write(g.wake, binary.NativeEndian.AppendUint64(nil, 1))
	})
	defer func() {
		if !stop() {
			<-woken // close must not find the event descriptor in use
		}
	}()

	before := threadCPU()
	defer func() { g.result.CPU = threadCPU() - before }()
	var events [64]unix.EpollEvent
	g.start = time.Now()
	for {
		g.now = time.Since(g.start)
		if err := g.sendDue(); err != nil {
			return err
		}
		g.result.Elapsed = g.now
		if g.result.Sent == g.load.Queries && g.pending == 0 {
			return nil
		}

		wait, err := g.arm()
		if err != nil {
			return err
		}
		n, err := unix.EpollWait(g.epoll, events[:], wait)
		if err != nil && !errors.Is(err, unix.EINTR) {
			return fmt.Errorf("wait for sockets: %w", err)
		}
		g.now = time.Since(g.start)
		g.expire() // before reading, so that a late response counts as lost
		for _, e := range events[:max(n, 0)] {
			switch fd := int(e.Fd); {
			case fd == g.wake:
				return ctx.Err()
			case fd == g.timer: // only ends the wait
			case g.byFD[fd] != nil: // nil if the socket was closed after EpollWait returned
				g.ready(g.byFD[fd], e.Events)
			}
		}
	}
}

// sendDue sends the queries that are due, up to burst.
func (g *generator) sendDue() error {
	for range burst {
		next := g.result.Sent
		if next == g.load.Queries || g.due(next) > g.now {
			break
		}
		if err := g.send(next); err != nil {
			return err
		}
	}
	return nil
}

// threadCPU is the CPU time of the calling thread, in user and kernel.
func threadCPU() time.Duration {
	var u unix.Rusage
	if err := unix.Getrusage(unix.RUSAGE_THREAD, &u); err != nil {
		return 0
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// due returns a query's scheduled send time.
func (g *generator) due(number int) time.Duration {
	return time.Duration(number) * g.result.interval
}

// arm sets the timer for the next event. It returns the epoll timeout: 0 if the event
// is due, otherwise -1. Setting the timer clears its last expiry, so it need not be
// read.
func (g *generator) arm() (int, error) {
	next := g.due(g.oldest) + g.load.Timeout
	if g.result.Sent < g.load.Queries {
		next = min(next, g.due(g.result.Sent))
	}
	wait := next - time.Since(g.start)
	if wait <= 0 {
		return 0, nil
	}
	spec := unix.ItimerSpec{Value: unix.NsecToTimespec(int64(wait))}
	if err := unix.TimerfdSettime(g.timer, 0, &spec, nil); err != nil {
		return 0, fmt.Errorf("set the timer: %w", err)
	}
	return -1, nil
}

// compose writes the query with the given number into scratch space.
func (g *generator) compose(number int) []byte {
	g.query = append(g.query[:0], g.templates[number%len(g.templates)]...)
	binary.BigEndian.PutUint16(g.query, uint16(number))
	if g.load.Unique {
		label := g.query[headerLen+1 : headerLen+1+uniqueDigits]
		var digits [uniqueDigits + 12]byte
		written := strconv.AppendInt(digits[:0], int64(number), 10)
		copy(label, "00000000")
		copy(label[max(0, len(label)-len(written)):], written)
	}
	return g.query
}

// send sends one query on its socket.
func (g *generator) send(number int) error {
	c, err := g.connFor(number)
	refused := errors.Is(err, unix.ECONNREFUSED) || errors.Is(err, unix.ECONNRESET)
	if err != nil && !refused {
		return err
	}
	g.result.Sent++
	g.result.took[number] = notAnswered
	if refused { // a local TCP server can refuse during connect
		g.result.Refused++
		g.result.Lost++
		return nil
	}
	g.pending++
	g.waiting[number] = c
	c.inFlight++
	g.write(c, g.compose(number))
	return nil
}

// end completes a query and closes its socket unless that is long-lived.
func (g *generator) end(number int) {
	c := g.waiting[number]
	g.waiting[number] = nil
	g.pending--
	c.inFlight--
	if c.singleUse {
		g.drop(c)
	}
}

// expire counts the queries that have timed out as lost.
func (g *generator) expire() {
	for g.oldest < g.result.Sent {
		if g.waiting[g.oldest] != nil {
			if g.due(g.oldest)+g.load.Timeout > g.now {
				return
			}
			g.lose(g.oldest)
		}
		g.oldest++
	}
}

func (g *generator) lose(number int) {
	g.result.Lost++
	g.end(number)
}

// receive classifies a response.
func (g *generator) receive(c *loadConn, answer []byte) {
	r := g.result
	if len(answer) < headerLen || r.Sent == 0 {
		r.Stray++
		return
	}

	// An ID is the query's number modulo idSpace. Fewer queries than that are in flight, so the
	// response can only be for the latest one with its ID.
	id := int(binary.BigEndian.Uint16(answer))
	last := r.Sent - 1
	sentSince := (last - id) & (idSpace - 1)
	number := last - sentSince
	if number < 0 || g.waiting[number] != c {
		r.Stray++
		return
	}

	flags := binary.BigEndian.Uint16(answer[2:])
	answerCount := binary.BigEndian.Uint16(answer[6:])
	question := g.compose(number)[headerLen:]
	switch code := int(flags & rcodeMask); {
	case flags&flagResponse == 0, !bytes.HasPrefix(answer[headerLen:], question):
		r.Wrong++
	case code != 0:
		r.Rcodes[code]++
	case flags&flagTruncated != 0, answerCount == 0:
		r.Wrong++
	default:
		r.Answered++
		r.took[number] = g.now - g.due(number)
	}
	g.end(number)
}

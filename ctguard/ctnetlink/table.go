package ctnetlink

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"net/netip"
	"sync/atomic"

	"github.com/mdlayher/netlink"
	"github.com/ti-mo/netfilter"
	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/ctguard"
)

// Kernel is the connection tracking table of a network namespace. It
// implements [ctguard.Table], [ctguard.Events] and [ctguard.Host], needs CAP_NET_ADMIN there, and is
// safe for concurrent use.
type Table struct {
	ns   int
	dial func() (transport, error)

	bytes atomic.Uint64 // read from netlink, without events: tests measure by it what a dump costs
}

var (
	_ ctguard.Table  = (*Table)(nil)
	_ ctguard.Events = (*Table)(nil)
	_ ctguard.Host   = (*Table)(nil)
)

// Open opens the table of the network namespace with the file
// descriptor ns, or of the calling thread's if ns is 0.
//
// The kernel needs ctnetlink (nf_conntrack_netlink), which it loads by itself.
func Open(ns int) (*Table, error) {
	k := &Table{ns: ns, dial: func() (transport, error) { return openSocket(ns) }}
	if _, err := k.Usage(); err != nil {
		return nil, fmt.Errorf("conntrack table: %w", err)
	}
	return k, nil
}

// exchange sends requests and hands the messages of the answer to fn, until fn
// says that it was the last one, or returns an error.
func (k *Table) exchange(t transport, buf []byte, requests []netlink.Message, fn func(netlink.Header, []byte) (last bool, err error)) error {
	if err := t.send(requests); err != nil {
		return err
	}
	for last := false; !last; {
		n, err := t.receive(buf)
		if err != nil {
			return err
		}
		k.bytes.Add(uint64(n))
		err = messages(buf[:n], func(h netlink.Header, data []byte) (err error) {
			if !last {
				last, err = fn(h, data)
			}
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// ask sends a request that has one answer, and hands the answer to fn.
func (k *Table) ask(req netlink.Message, fn func(netlink.Header, []byte) error) error {
	t, err := k.dial()
	if err != nil {
		return err
	}
	defer func() { _ = t.Close() }()
	return k.exchange(t, make([]byte, answerSize), []netlink.Message{req}, func(h netlink.Header, data []byte) (bool, error) {
		if h.Type == netlink.Error {
			return true, errno(data)
		}
		return true, fn(h, data)
	})
}

// Lookup returns the UDP flow from src to dst, as its client sees it. Its reply source
// is the endpoint to which it leads. The error is ENOENT if there is no such flow. The cost
// does not depend on the size of the table. Minimum: Linux 2.6.14.
func (k *Table) Lookup(src, dst netip.AddrPort) (f ctguard.Flow, err error) {
	req, err := request(ctGet, familyOf(dst.Addr()), 0, []netfilter.Attribute{tuple(ctaTupleOrig, endOf(src), endOf(dst), 0)})
	if err == nil {
		err = k.ask(req, func(h netlink.Header, data []byte) (err error) {
			f, err = decode(h, data)
			return err
		})
	}
	if err != nil {
		return ctguard.Flow{}, fmt.Errorf("look up flow %v -> %v: %w", src, dst, err)
	}
	return f, nil
}

var (
	errInterrupted = errors.New("the table changed too much")
	errStopped     = errors.New("stopped by the reader")
)

// Flows implements [ctguard.Table]. The kernel filters the flows (CTA_FILTER, Linux 5.8),
// but older kernels send the whole table, and no kernel compares IPv6 addresses.
// So each flow is compared here again. Memory does not grow with the table.
func (k *Table) Flows(ctx context.Context, frontend netip.AddrPort) iter.Seq2[ctguard.Flow, error] {
	return func(yield func(ctguard.Flow, error) bool) {
		err := k.dump(ctx, frontend, func(f ctguard.Flow) bool { return yield(f, nil) })
		if ctx.Err() != nil {
			err = context.Cause(ctx)
		}
		if err != nil && !errors.Is(err, errStopped) {
			yield(ctguard.Flow{}, fmt.Errorf("dump conntrack table: %w", err))
		}
	}
}

func (k *Table) dump(ctx context.Context, frontend netip.AddrPort, yield func(ctguard.Flow) bool) error {
	req, err := dumpRequest(frontend)
	if err != nil || ctx.Err() != nil {
		return err
	}
	t, err := k.dial()
	if err != nil {
		return err
	}
	defer func() { _ = t.Close() }()
	// The kernel ends a dump when its socket is closed, and knows no other way.
	defer context.AfterFunc(ctx, func() { _ = t.Close() })()
	interrupted := false
	return k.exchange(t, make([]byte, dumpSize), []netlink.Message{req}, func(h netlink.Header, data []byte) (bool, error) {
		interrupted = interrupted || h.Flags&netlink.DumpInterrupted != 0 || h.Type == netlink.Overrun
		switch h.Type {
		case netlink.Done, netlink.Error:
			err := errno(data)
			if err == nil && interrupted {
				err = errInterrupted
			}
			return true, err
		case netlink.Noop, netlink.Overrun:
			return false, nil
		}
		f, err := decode(h, data)
		if err == nil && f.GoesTo(frontend) && !yield(f) {
			err = errStopped
		}
		return false, err
	})
}

// deleteBatch is how many deletions go to the kernel at once. Each can come
// back as an error message of up to 1 KiB of socket buffer, 208 KiB by default.
const deleteBatch = 128

// Delete implements [ctguard.Table]: one message for each flow, by reply tuple and
// zone, many in a datagram. Minimum: Linux 2.6.14; for the zone of one
// direction 4.3.
func (k *Table) Delete(ctx context.Context, flows []ctguard.Flow) ([]bool, error) {
	removed := make([]bool, len(flows))
	t, err := k.dial()
	if err != nil {
		return removed, err
	}
	defer func() { _ = t.Close() }()
	var errs []error
	for start := 0; start < len(flows); start += deleteBatch {
		if ctx.Err() != nil {
			return removed, errors.Join(append(errs, context.Cause(ctx))...)
		}
		end := min(start+deleteBatch, len(flows))
		es, err := k.deleteBatch(t, flows[start:end], removed[start:end])
		errs = append(errs, es...)
		if err != nil {
			clear(removed[start:end]) // not known
			return removed, errors.Join(append(errs, fmt.Errorf("delete %d flows: %w", end-start, err))...)
		}
	}
	return removed, errors.Join(errs...)
}

// deleteBatch deletes up to deleteBatch flows. It returns the errors of single
// flows, and that of the whole.
func (k *Table) deleteBatch(t transport, flows []ctguard.Flow, removed []bool) (each []error, err error) {
	requests := make([]netlink.Message, len(flows))
	for i, f := range flows {
		if requests[i], err = deleteRequest(f); err != nil {
			return nil, err
		}
		requests[i].Header.Sequence = uint32(i + 1)
		removed[i] = true
	}
	// The kernel answers in order, and only errors unless it is asked for more.
	// The answer to the last request says that all have been dealt with.
	last := uint32(len(requests))
	requests[last-1].Header.Flags |= netlink.Acknowledge
	err = k.exchange(t, make([]byte, answerSize), requests, func(h netlink.Header, data []byte) (bool, error) {
		if h.Type != netlink.Error || h.Sequence == 0 || h.Sequence > last {
			return false, nil
		}
		if err := errno(data); err != nil {
			i := h.Sequence - 1
			removed[i] = false
			// ENOENT: already gone, or moved to another endpoint.
			if !errors.Is(err, unix.ENOENT) {
				each = append(each, fmt.Errorf("delete %v: %w", flows[i], err))
			}
		}
		return h.Sequence == last, nil
	})
	return each, err
}

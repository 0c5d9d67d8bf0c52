//go:build linux

package ctnetlink

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"net/netip"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/dnsguard/dnsguard/ctguard"
)

// Table is the conntrack table of a network namespace. It requires CAP_NET_ADMIN and is
// safe for concurrent use.
type Table struct {
	ns   int // see Open
	dial func() (transport, error)
}

var (
	_ ctguard.Table  = (*Table)(nil)
	_ ctguard.Events = (*Table)(nil)
	_ ctguard.Host   = (*Table)(nil)
)

// Open opens the table of the network namespace with file descriptor ns, or of the
// calling thread if ns is 0. It fails if the capability is missing or the kernel cannot
// load nf_conntrack_netlink.
func Open(ns int) (*Table, error) {
	k := &Table{ns: ns, dial: func() (transport, error) { return openSocket(ns) }}
	if _, err := k.Usage(); err != nil {
		return nil, fmt.Errorf("conntrack table: %w", err)
	}
	return k, nil
}

// exchange sends requests and passes each reply to fn until fn returns true or an
// error.
func exchange(t transport, buf []byte, requests []netlink.Message, fn func(netlink.Header, []byte) (last bool, err error)) error {
	if err := t.send(requests); err != nil {
		return err
	}
	for last := false; !last; {
		n, err := t.receive(buf)
		if err != nil {
			return err
		}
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

var (
	errInterrupted = errors.New("interrupted by concurrent changes")
	errStopped     = errors.New("stopped by the reader")
)

// Flows implements [ctguard.Table]. It filters again in user space, because CTA_FILTER
// requires Linux 5.8 and does not work for IPv6 addresses.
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
	// Closing the socket is the only way to abort a dump.
	defer context.AfterFunc(ctx, func() { _ = t.Close() })()
	interrupted := false
	return exchange(t, make([]byte, dumpSize), []netlink.Message{req}, func(h netlink.Header, data []byte) (bool, error) {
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

// deletesPerBatch is the number of deletes per datagram. Each can produce an error reply
// that takes up to 1 KiB of the receive buffer, which is 208 KiB by default.
const deletesPerBatch = 128

// Delete implements [ctguard.Table]. Per-direction zones require Linux 4.3.
func (k *Table) Delete(ctx context.Context, flows []ctguard.Flow) ([]bool, error) {
	removed := make([]bool, len(flows))
	t, err := k.dial()
	if err != nil {
		return removed, err
	}
	defer func() { _ = t.Close() }()
	var errs []error
	for start := 0; start < len(flows); start += deletesPerBatch {
		if ctx.Err() != nil {
			return removed, errors.Join(append(errs, context.Cause(ctx))...)
		}
		end := min(start+deletesPerBatch, len(flows))
		es, err := deleteBatch(t, flows[start:end], removed[start:end])
		errs = append(errs, es...)
		if err != nil {
			clear(removed[start:end]) // the outcome is unknown
			return removed, errors.Join(append(errs, fmt.Errorf("delete %d flows: %w", end-start, err))...)
		}
	}
	return removed, errors.Join(errs...)
}

// deleteBatch deletes one batch. It returns per-flow errors separately from an error
// that affects the whole batch.
func deleteBatch(t transport, flows []ctguard.Flow, removed []bool) (each []error, err error) {
	requests := make([]netlink.Message, len(flows))
	for i, f := range flows {
		if requests[i], err = deleteRequest(f); err != nil {
			return nil, err
		}
		requests[i].Header.Sequence = uint32(i + 1)
		removed[i] = true
	}
	// The kernel processes requests in order and by default replies only on error, so an
	// acknowledgment of the last request completes the batch.
	last := uint32(len(requests))
	requests[last-1].Header.Flags |= netlink.Acknowledge
	err = exchange(t, make([]byte, replySize), requests, func(h netlink.Header, data []byte) (bool, error) {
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

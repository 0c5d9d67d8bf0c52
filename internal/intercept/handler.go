package intercept

import (
	"sync"
	"sync/atomic"

	"github.com/dnsguard/dnsguard/datapath"
	"github.com/dnsguard/dnsguard/internal/access"
	"github.com/dnsguard/dnsguard/resolver"
)

// handler connects one loaded datapath to the resolver. It implements [datapath.Handler].
type handler struct {
	datapath packetPath
	resolver queryResolver
	access   *access.Table
	settings *atomic.Pointer[Settings]
	buffers  sync.Pool // of *replyBuffer

	sendingLarge sync.Map // the set of ifindexes to which a large reply is being sent
}

// largeReply is the highest EDNS size in common use, in bytes. A reply of 64 KiB takes 119
// fragments, each with a system call.
const largeReply = 4096

// replyBuffer fits any response without EDNS and most with it. Longer ones are allocated.
type replyBuffer [1232]byte

func (h *handler) HandlePacket(p *datapath.Packet) {
	if act, ok := h.access.Leased(p.Key); ok {
		h.dispatch(p, act)
		return
	}
	h.access.Check(p.Origin, func(act access.Action) { h.dispatch(p, act) })
}

func (h *handler) ProbeReply(key datapath.Key, msg []byte) { h.access.ProbeReply(key, msg) }

func (h *handler) LinkRemoved(ifindex int) { h.access.RemoveVeth(ifindex) }

func (h *handler) AnswerUsed(name []byte, qtype uint16) { h.resolver.Touch(name, qtype) }

func (h *handler) dispatch(p *datapath.Packet, act access.Action) {
	switch {
	case act == access.Bypass:
		h.datapath.Reinject(p, h.access.BypassReason(p.Key))
	case p.SYN:
		h.datapath.Replay(p) // finds the lease this time, and is steered to the listener
	default:
		h.resolve(p, act == access.ServeCached)
	}
}

func (h *handler) resolve(p *datapath.Packet, cacheOnly bool) {
	req := resolver.Request{
		Msg: p.Message, Client: h.datapath.PodOf(p.Key), Transport: resolver.UDP,
		CacheOnly: cacheOnly, Reinject: resolver.ReinjectUnavailable,
		Defer: func() resolver.Responder {
			return resolver.ResponderFunc(func(res resolver.Result) bool { return h.finish(p, res) })
		},
	}
	if h.settings.Load().ReinjectRefused {
		req.Reinject = resolver.ReinjectRefused
	}
	buf, ok := h.buffers.Get().(*replyBuffer)
	if !ok {
		buf = new(replyBuffer)
	}
	defer h.buffers.Put(buf)
	h.finish(p, h.resolver.Resolve(&req, buf[:0]))
}

// finish carries out the resolver's result, and reports whether a reply was sent.
func (h *handler) finish(p *datapath.Packet, res resolver.Result) (sent bool) {
	switch res.Action {
	case resolver.Reply:
		if len(res.Msg) > largeReply {
			return h.replyLarge(p, res.Msg)
		}
		return h.datapath.Reply(p, res.Msg)
	case resolver.Reinject:
		h.datapath.Reinject(p, reinjectReason(res.Reason))
	case resolver.Drop:
		h.datapath.Discard(p)
	case resolver.Pending:
	}
	return false
}

// replyLarge sends one large reply at a time to each pod. Otherwise a pod with many pending queries
// could occupy every CPU when their responses arrive.
func (h *handler) replyLarge(p *datapath.Packet, msg []byte) (sent bool) {
	if _, busy := h.sendingLarge.LoadOrStore(p.Ifindex, nil); busy {
		h.datapath.Reinject(p, datapath.ReasonOverload)
		return false
	}
	defer h.sendingLarge.Delete(p.Ifindex)
	return h.datapath.Reply(p, msg)
}

func reinjectReason(r resolver.Reason) datapath.Reason {
	switch r {
	case resolver.ReasonOverload:
		return datapath.ReasonOverload
	case resolver.ReasonShutdown:
		return datapath.ReasonShutdown
	default:
		return datapath.ReasonUpstream
	}
}

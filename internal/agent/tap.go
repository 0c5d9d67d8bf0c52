package agent

import (
	"time"

	"github.com/dnsguard/dnsguard/datapath"
	"github.com/dnsguard/dnsguard/resolver"
	"github.com/dnsguard/dnsguard/resolver/cache"
)

// tapAdapter connects the datapath and the resolver.
type tapAdapter struct {
	r *resolver.Resolver
	t *datapath.Tap
}

func serveTap(r *resolver.Resolver, t *datapath.Tap) error {
	a := tapAdapter{r, t}
	r.SetKernelCache(a)
	defer r.SetKernelCache(nil)
	return t.Serve(a)
}

func (a tapAdapter) Serve(q *datapath.Query, dst []byte) (answer []byte, pending bool) {
	res := a.r.Resolve(&resolver.Request{
		Msg: q.Message(), Client: q.Client().Addr(), Reinject: resolver.ReinjectUnavailable,
		Defer: func() resolver.Responder {
			return resolver.ResponderFunc(func(res resolver.Result) bool { return q.Answer(res.Msg) })
		},
	}, dst)
	if !datapath.Good(res.Msg) {
		return nil, res.Action == resolver.Pending
	}
	return res.Msg, false
}

func (a tapAdapter) Put(name []byte, qtype uint16, e cache.Entry, now time.Duration) {
	_ = a.t.Learn(name, qtype, int64(e.Stored()), func() *datapath.Answer {
		v := e.View()
		return &datapath.Answer{
			Flags: v.Flags, Counts: v.Counts, Body: v.Records, TTLs: v.TTLs, First: v.First, Rotating: v.Rotating,
			Age: max(0, now-v.Stored), Left: e.TTL(now),
		}
	})
}

func (a tapAdapter) Invalidate(match func(string) bool) { a.t.Forget(match) }
func (a tapAdapter) Used(name []byte, qtype uint16)     { a.r.Touch(name, qtype) }
func (tapAdapter) Served(int, time.Duration)            {}
func (tapAdapter) Retry(*datapath.Query) bool           { return true }

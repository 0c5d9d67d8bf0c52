package cache

import (
	"testing"
	"time"

	"github.com/dnsguard/dnsguard/internal/dnswire"
)

func TestNoAllocations(t *testing.T) {
	c := newCache(t, 4<<20)
	const names = 3000
	fill(c, names)
	var key, buf []byte
	var q dnswire.Query
	key = make([]byte, 0, dnswire.MaxNameLen+5)
	buf = make([]byte, 0, 4096)
	query := func(i int, opt *dnswire.OPT) []byte {
		return dnswire.AppendQuery(nil, 1, dnswire.FlagRD, numbered(i), dnswire.TypeA, dnswire.ClassIN, opt)
	}
	check := func(name string, want Kind, msg func(run int) []byte, now time.Duration, o ReplyOptions) {
		t.Helper()
		run := 0
		o.Now = now
		allocs := testing.AllocsPerRun(200, func() {
			m := msg(run)
			run++
			if v := dnswire.ParseQuery(m, &q); v != dnswire.Accept {
				t.Fatal(v)
			}
			key = AppendKey(key[:0], q.Name(m), q.Type, q.Class, q.DO, q.CD())
			e, kind := c.Lookup(key, now)
			if kind != want {
				t.Fatalf("%s: %v, want %v", name, kind, want)
			}
			switch kind {
			case Failed:
				f, _ := c.Failure(key, everyone, now)
				buf = dnswire.AppendError(buf[:0], m, &q, f.Rcode, dnswire.OPT{Size: dnswire.UDPSize, HasEDE: true, EDE: f.EDE, EDEText: f.Text})
			case Miss:
				c.Stale(key, now)
			default:
				e.PrefetchDue(now)
				buf = e.AppendReply(buf[:0], m, &q, o)
			}
		})
		if allocs != 0 {
			t.Errorf("%s: %v allocations", name, allocs)
		}
	}
	same := func(msg []byte) func(int) []byte { return func(int) []byte { return msg } }
	now := c.Now()

	msgs := make([][]byte, names)
	for i := range msgs {
		msgs[i] = query(i, nil)
	}
	check("first hit", Positive, func(run int) []byte { return msgs[run] }, now, ReplyOptions{Limit: 512})
	check("hit in the protected segment", Positive, same(msgs[0]), now, ReplyOptions{Limit: 512})
	edns := query(1, &dnswire.OPT{Size: 1232, Keepalive: time.Second})
	check("hit with EDNS", Positive, same(edns), now+100*time.Second, ReplyOptions{
		Limit: 1232, Keepalive: time.Second,
	})
	check("miss", Miss, same(query(names, nil)), now, ReplyOptions{})

	putA(c, names+1, 3700) // 60 KB
	check("truncated hit", Positive, same(query(names+1, nil)), now, ReplyOptions{Limit: 512})

	c.PutFailure(keyA(numbered(names+2)),
		Failure{Scope: everyone, Rcode: dnswire.RcodeServFail, EDE: dnswire.EDENoReachable, Text: "no upstream answers"}, now)
	check("failure", Failed, same(query(names+2, nil)), now, ReplyOptions{})

	c.PutFailure(keyA(numbered(2)), Failure{Scope: everyone}, now+300*time.Second)
	check("stale", Stale, same(query(2, &dnswire.OPT{Size: 1232})), now+300*time.Second, ReplyOptions{Limit: 1232, Stale: true})
	check("expired", Miss, same(query(3, nil)), now+300*time.Second, ReplyOptions{})
}

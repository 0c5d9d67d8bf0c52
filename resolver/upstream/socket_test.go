package upstream

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestSocketReuse(t *testing.T) {
	for name, tt := range map[string]struct {
		first []handler // the fate of each transmission of the first query
		pause time.Duration
		want  bool
	}{
		"after an answer":            {[]handler{healthy}, socketLife - 10*ms, true},
		"after NXDOMAIN":             {[]handler{nxdomain}, 0, true},
		"too old":                    {[]handler{healthy}, socketLife, false},
		"grew old while in use":      {[]handler{delayed(socketLife, healthy), drop, drop}, 0, false},
		"after a retransmission":     {[]handler{drop, healthy}, 0, false},
		"after a late answer":        {[]handler{delayed(minRTO+10*ms, healthy), drop}, 0, false},
		"after an error response":    {[]handler{blocks}, 0, false},
		"after a truncated response": {[]handler{truncate, healthy}, 0, false},
		"after a wrong guess":        {[]handler{wrongID, healthy}, 0, false},
		"after a second response":    {[]handler{func(r *received) { healthy(r); healthy(r) }}, 10 * ms, false},
	} {
		bubble(t, name, func(t *testing.T) {
			n := newServers(t, Auto, script(append(tt.first, healthy)...))
			n.resolve(query(external))
			earlier, _ := n.drain()
			time.Sleep(tt.pause)
			n.expect(external, "NOERROR", ms)
			next, _ := n.drain()
			reused := false
			for _, r := range earlier {
				reused = reused || r.flow == next[0].flow
			}
			if reused != tt.want {
				t.Errorf("reused = %v, want %v", reused, tt.want)
			}
		})
	}
}

// A spoofer who knows the port of an idle socket must not be able to queue guesses for its next
// query.
func TestGuessClosesAnIdleSocket(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newServers(t, Auto, healthy)
		n.expect(external, "NOERROR", ms)
		sent, _ := n.drain()
		if len(n.open("udp")) != 1 {
			t.Fatal("the socket was not kept")
		}
		wrongID(sent[0])
		if synctest.Wait(); len(n.open("udp")) > 0 {
			t.Error("the socket is still open")
		}
	})
}

// A repeated response reaches the socket's next query, which must not take it for a spoofed one.
func TestDuplicatedResponses(t *testing.T) {
	for _, gap := range []time.Duration{2 * ms, 20 * ms} {
		bubble(t, gap.String(), func(t *testing.T) {
			n := newServers(t, Auto, byTransport(func(r *received) { healthy(r); delayed(gap, healthy)(r) }, drop))
			if failed, slowest := n.load(external, 1000, 1100*time.Microsecond); failed > 0 || slowest != ms {
				t.Errorf("%d queries failed and the slowest took %v, want 0 and 1ms", failed, slowest)
			}
		})
	}
}

// Each new socket costs a conntrack entry.
func TestSocketsPerQuery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newServers(t, Auto, delayed(10*ms, healthy))
		n.load(external, 5000, ms)
		sent, _ := n.drain()
		flows := map[*flow]bool{}
		for _, r := range sent {
			flows[r.flow] = true
		}
		if len(flows) < 5*11 || len(flows) > 6*13 {
			t.Errorf("5 s of queries with 11 in flight used %d sockets, want about 11 a second", len(flows))
		}
	})
}

package datapath

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/cilium/ebpf"
	"github.com/miekg/dns"
	"golang.org/x/sys/unix"
)

// What became of a packet from a pod.
const (
	left     = "left"    // untouched
	taken    = "taken"   // for the daemon
	bothWays = "both"    // for the daemon, while it goes the ordinary way
	hit      = "answer"  // the kernel's
	dropped  = "dropped" // forged
)

// ingress says what becomes of a packet from a pod.
func (b *bench) ingress(f frame) string {
	b.t.Helper()
	verdict, _, err := b.objects.TapIngress.Test(f)
	if err != nil {
		b.t.Fatal(err)
	}
	var flags []uint32
	b.ring.take(batchLen, func(r []byte) { flags = append(flags, record(r).word(2)) })
	switch {
	case verdict == answered:
		return hit
	case verdict == 2 && len(flags) == 0: // TC_ACT_SHOT
		return dropped
	case verdict == 2 && slices.Equal(flags, []uint32{0}):
		return taken
	case int32(verdict) == -1 && len(flags) == 0: // TC_ACT_UNSPEC
		return left
	case int32(verdict) == -1 && len(flags) == 1:
		return bothWays
	}
	return fmt.Sprintf("verdict %d with %v in the ring", int32(verdict), flags)
}

// egress sends an answer to a pod, as the ordinary path does, and reports whether it arrives.
func (b *bench) egress(f frame) bool {
	b.t.Helper()
	verdict, _, err := b.objects.TapEgress.Test(f)
	if err != nil {
		b.t.Fatal(err)
	}
	return int32(verdict) == -1
}

// elapse lets time pass for what the kernel remembers.
func (b *bench) elapse(d time.Duration) {
	b.t.Helper()
	back := func(at *uint64) {
		if *at != 0 {
			*at -= uint64(d)
		}
	}
	var client programClient
	var p programProof
	proofs := map[programClient]programProof{}
	for all := b.objects.Proofs.Iterate(); all.Next(&client, &p); {
		for _, at := range []*uint64{&p.Seen, &p.Next, &p.Failing, &p.Refused} {
			back(at)
		}
		proofs[client] = p
	}
	for c, p := range proofs {
		if err := b.objects.Proofs.Put(c, p); err != nil {
			b.t.Fatal(err)
		}
	}
	back(&b.control.Down)
	b.control.Alive = b.now()
}

// forget deletes all proofs.
func (b *bench) forget(t *testing.T) {
	b.SetUpstreamDown(false)
	if err := replace(b.objects.Proofs, map[programClient]uint8{}); err != nil {
		t.Fatal(err)
	}
}

// Who is served, and until when.
func TestProofs(t *testing.T) {
	query := pack(t, new(dns.Msg).SetQuestion("api.example.com.", dns.TypeA))
	type step struct {
		after  time.Duration // since the last step
		answer int           // its rcode, if the ordinary path brings one now
		asks   string        // else the client asks: what becomes of that
		down   bool          // else the upstream goes down
	}
	const none = -1
	answer := func(rcode int) step { return step{answer: rcode} }
	asks := func(after time.Duration, what string) step { return step{after: after, answer: none, asks: what} }
	down := step{answer: none, down: true}
	b := newBench(t)
	for _, c := range []struct {
		name  string
		steps []step
	}{
		{"nobody is served without an answer", []step{asks(0, left), asks(time.Second, left)}},
		{"NOERROR proves", []step{asks(0, left), answer(dns.RcodeSuccess), asks(0, taken)}},
		{"NXDOMAIN proves", []step{answer(dns.RcodeNameError), asks(0, taken)}},
		{"SERVFAIL does not", []step{answer(dns.RcodeServerFailure), asks(0, left)}},
		{"SERVFAIL ends nothing", []step{answer(dns.RcodeSuccess), answer(dns.RcodeServerFailure), asks(0, taken)}},
		{"REFUSED does not", []step{answer(dns.RcodeRefused), asks(0, left)}},
		{"REFUSED ends a proof, for ten minutes", []step{
			answer(dns.RcodeSuccess), answer(dns.RcodeRefused), asks(0, left), answer(dns.RcodeSuccess), asks(time.Minute, left),
			asks(10*time.Minute, left), answer(dns.RcodeSuccess), asks(0, taken),
		}},
		{"a renewal goes both ways", []step{answer(dns.RcodeSuccess), asks(9*time.Second, taken), asks(2*time.Second, bothWays), asks(0, taken), answer(dns.RcodeSuccess), asks(2*time.Second, taken)}},
		{"three seconds of renewals in vain end a proof", []step{
			answer(dns.RcodeSuccess), asks(11*time.Second, bothWays), asks(1100*time.Millisecond, bothWays), asks(1100*time.Millisecond, bothWays), asks(500*time.Millisecond, taken),
			asks(time.Second, left), asks(time.Minute, left), answer(dns.RcodeSuccess), asks(0, taken),
		}},
		{"so does one, if the client asks seldom", []step{
			answer(dns.RcodeSuccess), asks(6*time.Second, taken), asks(6*time.Second, bothWays), asks(6*time.Second, left), answer(dns.RcodeSuccess), asks(0, taken),
		}},
		{"a client that was silent has as many", []step{
			answer(dns.RcodeSuccess), asks(time.Hour, bothWays), asks(500*time.Millisecond, taken), asks(time.Second, bothWays), asks(1100*time.Millisecond, bothWays), asks(time.Second, left),
		}},
		{"but not while the upstream is down", []step{
			answer(dns.RcodeSuccess), asks(11*time.Second, bothWays), asks(1100*time.Millisecond, bothWays), asks(1100*time.Millisecond, bothWays), asks(1100*time.Millisecond, left),
			down, asks(0, taken), asks(time.Hour, taken),
		}},
		{"what had ended before stays so", []step{
			answer(dns.RcodeSuccess), asks(11*time.Second, bothWays), asks(1100*time.Millisecond, bothWays), asks(1100*time.Millisecond, bothWays), asks(2*time.Minute, left),
			down, asks(0, left),
		}},
		{"a client without a proof may inherit while it is down", []step{down, asks(0, bothWays)}},
		{"who was refused may not", []step{answer(dns.RcodeRefused), down, asks(0, left)}},
	} {
		for _, is4 := range []bool{true, false} {
			t.Run(fmt.Sprintf("%s, IPv4 %v", c.name, is4), func(t *testing.T) {
				b.forget(t)
				f := b.query(is4, true, query)
				for i, s := range c.steps {
					b.elapse(s.after)
					switch {
					case s.down:
						b.SetUpstreamDown(true)
					case s.answer != none:
						m := new(dns.Msg).SetRcode(new(dns.Msg).SetQuestion("other.example.com.", dns.TypeA), s.answer)
						if !b.egress(f.reply(append(make([]byte, maxHeaders), pack(t, m)...))) {
							t.Errorf("step %d: the answer does not reach the pod", i)
						}
					default:
						if got := b.ingress(f); got != s.asks {
							t.Errorf("step %d: the query is %s, want %s", i, got, s.asks)
						}
					}
				}
			})
		}
	}
}

// Clients that are to be left alone, or answered by the daemon only.
func TestSpecialClients(t *testing.T) {
	b := newBench(t)
	if err := b.Learn([]byte("\x03api\x07example\x03com\x00"), dns.TypeA, 1, func() *Answer { return &Answer{Left: time.Minute} }); err != nil {
		t.Fatal(err)
	}
	query := pack(t, new(dns.Msg).SetQuestion("api.example.com.", dns.TypeA))
	for _, is4 := range []bool{true, false} {
		f := b.query(is4, true, query)
		client := f.client().Addr()
		around, err := client.Prefix(client.BitLen() - 8)
		if err != nil {
			t.Fatal(err)
		}
		b.prove(f)
		for _, c := range []struct {
			name string
			Settings
			want string
		}{
			{"an ordinary one", Settings{}, hit},
			{"excluded", Settings{Exclude: []netip.Prefix{around}}, left},
			{"special", Settings{Special: []netip.Addr{client}}, taken},
			{"both", Settings{Exclude: []netip.Prefix{around}, Special: []netip.Addr{client}}, left},
			{"an ordinary one again", Settings{}, hit},
		} {
			c.Servers = benchServers
			if err := b.Update(c.Settings); err != nil {
				t.Fatal(err)
			}
			if got := b.ingress(f); got != c.want {
				t.Errorf("%s, %v: the query is %s, want %s", c.name, client, got, c.want)
			}
		}
	}
}

// newRenewal returns a query that has gone both ways, since its client's proof was due, and the
// ordinary path's answer to it. A failure renews no proof.
func newRenewal(t *testing.T) (b *bench, query, answer frame) {
	t.Helper()
	b = newBench(t)
	m := new(dns.Msg).SetQuestion("api.example.com.", dns.TypeA)
	query = b.query(true, true, pack(t, m))
	b.prove(query)
	b.elapse(11 * time.Second)
	if got := b.ingress(query); got != bothWays {
		t.Fatalf("the query is %s, want %s", got, bothWays)
	}
	failure := pack(t, new(dns.Msg).SetRcode(m, dns.RcodeServerFailure))
	return b, query, query.reply(append(make([]byte, maxHeaders), failure...))
}

// Of two answers to a query that went both ways the client gets the first.
func TestFirstAnswerWins(t *testing.T) {
	b, _, answer := newRenewal(t)
	for i, want := range []bool{true, false, false} {
		if got := b.egress(answer); got != want {
			t.Errorf("answer %d arrives: %v, want %v", i, got, want)
		}
	}
}

// A client that uses a port and an id again, while both answers to its last query are on their way,
// gets the next answer, too.
func TestSamePortAndID(t *testing.T) {
	for _, c := range []struct {
		name string
		next func(b *bench) // what becomes of the next query
		want string
	}{
		{"left alone", func(b *bench) { b.control.Alive = 0 }, left},
		{"both ways", func(b *bench) { b.elapse(1100 * time.Millisecond) }, bothWays},
	} {
		t.Run(c.name, func(t *testing.T) {
			b, query, answer := newRenewal(t)
			if !b.egress(answer) {
				t.Error("the first answer does not arrive")
			}
			c.next(b)
			if got := b.ingress(query); got != c.want {
				t.Fatalf("the next query is %s, want %s", got, c.want)
			}
			for i := range 2 { // the last query's second answer, and the next query's
				if !b.egress(answer) {
					t.Errorf("answer %d does not arrive", i)
				}
			}
		})
	}
}

// An answer that comes late, after its client has given up and asked another question with the same port and id,
// does not take the place of the next one.
func TestLateAnswer(t *testing.T) {
	b, query, answer := newRenewal(t)
	var x programExchange
	var race [2]uint64 // struct race
	for all := b.objects.Races.Iterate(); all.Next(&x, &race); {
		race[0] -= uint64(4 * time.Second)
		if err := b.objects.Races.Put(x, race); err != nil {
			t.Fatal(err)
		}
	}
	b.elapse(1100 * time.Millisecond)
	if got := b.ingress(query); got != bothWays {
		t.Fatalf("the next query is %s, want %s", got, bothWays)
	}
	for i := range 2 {
		if !b.egress(answer) {
			t.Errorf("answer %d does not arrive", i)
		}
	}
}

// Answers that a link has put together (GRO) are not all to the query of the first.
func TestAnswersTogether(t *testing.T) {
	b, _, answer := newRenewal(t)
	if !b.egress(answer) {
		t.Error("the first answer does not arrive")
	}
	context := make([]byte, 192)                    // struct __sk_buff
	binary.NativeEndian.PutUint32(context[164:], 2) // gso_segs
	verdict, err := b.objects.TapEgress.Run(&ebpf.RunOptions{Data: answer, Context: context})
	if err != nil {
		t.Fatal(err)
	}
	if int32(verdict) != -1 {
		t.Errorf("verdict %d on two answers in one packet", int32(verdict))
	}
}

// A pod may send anything: frames that end anywhere, with any length in the UDP header. The daemon gets none
// that it cannot take apart.
func TestMalformedFrames(t *testing.T) {
	for _, is4 := range []bool{true, false} {
		t.Run(fmt.Sprintf("IPv4 %v", is4), func(t *testing.T) {
			b := newBench(t)
			whole := b.query(is4, true, pack(t, new(dns.Msg).SetQuestion("api.example.com.", dns.TypeA)))
			b.prove(whole)
			udp, got := whole.udp(), map[string]int{}
			for end := udp; end <= len(whole); end++ {
				for _, length := range []int{0, 7, 8, 19, 20, end - udp - 1, end - udp, end - udp + 1, 65535} {
					f := slices.Clone(whole[:end])
					if end >= udp+6 {
						binary.BigEndian.PutUint16(f[udp+4:], uint16(length))
					}
					verdict, _, err := b.objects.TapIngress.Test(f)
					if err != nil {
						t.Fatal(err)
					}
					got[fmt.Sprint(int32(verdict))]++
					b.ring.take(batchLen, func(r []byte) {
						taken := slices.Clone(record(r).frame())
						taken.client()
						taken.seal()
						if len(taken.message()) < 12 {
							t.Errorf("%d octets with length %d are taken", end-udp, length)
						}
					})
				}
			}
			if len(got) != 2 {
				t.Errorf("verdicts %v, want both: some left and some taken", got)
			}
		})
	}
}

// Pods that make up answers of the DNS Service, which would prove themselves or others.
func TestForgedAnswers(t *testing.T) {
	b := newBench(t)
	b.control.Alive = b.now()
	m := pack(t, new(dns.Msg).SetReply(new(dns.Msg).SetQuestion("api.example.com.", dns.TypeA)))
	v4, v6 := b.query(true, true, m), b.query(false, true, m)
	forge := func(f frame, change func(f frame) frame) frame {
		f = f.reply(append(make([]byte, maxHeaders), m...)) // from the server, port 53
		return change(slices.Clone(f))
	}
	same := func(f frame) frame { return f }
	options := func(f frame) frame { // an IPv4 header of six words
		f = slices.Insert(f, ethLen+ip4Len, 1, 1, 1, 0)
		f[ethLen] = 0x46
		return f
	}
	extension := func(next byte) func(f frame) frame {
		return func(f frame) frame {
			f = slices.Insert(f, ethLen+ip6Len, unix.IPPROTO_UDP, 0, 0, 0, 0, 0, 0, 0)
			f[ethLen+6] = next
			return f
		}
	}
	for _, c := range []struct {
		name  string
		frame frame
		want  string
	}{
		{"IPv4", forge(v4, same), dropped},
		{"IPv6", forge(v6, same), dropped},
		{"IPv4 with options", forge(v4, options), dropped},
		{"first fragment", forge(v4, func(f frame) frame { f[ethLen+6] = 0x20; return f }), dropped},
		{"IPv6 fragment", forge(v6, extension(44)), dropped},
		{"IPv6 with destination options", forge(v6, extension(60)), dropped},
		{"another port", forge(v4, func(f frame) frame { binary.BigEndian.PutUint16(f[f.udp():], 54); return f }), left},
		{"a pod's own server", forge(v4, func(f frame) frame { f[ethLen+12] = 11; return f }), left},
		{"an IPv6 pod's extension header", forge(v6, func(f frame) frame { f = extension(60)(f); f[ethLen+8] = 0xfc; return f }), left},
	} {
		t.Run(c.name, func(t *testing.T) {
			if got := b.ingress(c.frame); got != c.want {
				t.Errorf("the packet is %s, want %s", got, c.want)
			}
		})
	}
}

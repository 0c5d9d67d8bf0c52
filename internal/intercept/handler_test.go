//go:build linux

package intercept

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/datapath"
	"github.com/dnsguard/dnsguard/resolver"
)

// slowReplies is a datapath whose Reply blocks until resume is closed.
type slowReplies struct {
	packetPath
	resume     chan struct{}
	reinjected []int // ifindexes
}

func (s *slowReplies) Reinject(p *datapath.Packet, _ datapath.Reason) {
	s.reinjected = append(s.reinjected, p.Ifindex)
}

func (s *slowReplies) Reply(*datapath.Packet, []byte) bool {
	<-s.resume
	return true
}

func TestOneLargeReplyPerPod(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := &slowReplies{resume: make(chan struct{})}
		h := &handler{datapath: d}
		reply := func(ifindex, size int) {
			p := &datapath.Packet{Origin: datapath.Origin{Key: datapath.Key{Ifindex: ifindex}}}
			go h.finish(p, resolver.Result{Action: resolver.Reply, Msg: make([]byte, size)})
			synctest.Wait()
		}
		reply(1, largeReply+1)
		reply(1, largeReply+1) // reinjected
		reply(1, largeReply)
		reply(2, largeReply+1)
		close(d.resume)
		synctest.Wait()
		reply(1, largeReply+1)
		if diff := cmp.Diff([]int{1}, d.reinjected); diff != "" {
			t.Errorf("veths of the reinjected queries (-want +got):\n%s", diff)
		}
	})
}

// An unsupported query is reinjected whether or not its client has a lease, and waits for no probe.
func TestUnsupportedQuery(t *testing.T) {
	transfer, err := new(dns.Msg).SetAxfr("example.com.").Pack()
	if err != nil {
		t.Fatal(err)
	}
	run(t, func(f *fake) {
		f.expect(podA, forwarded, rtt)
		for _, key := range []datapath.Key{podA, pod(2)} {
			start := time.Now()
			got := <-f.sendPacket(&datapath.Packet{Origin: datapath.Origin{Key: key}, Message: transfer})
			if took := time.Since(start); got != reinjected || took != 0 {
				f.Errorf("query from %v: %s after %v, want %s at once", key.Client, got, took, reinjected)
			}
		}
	})
}

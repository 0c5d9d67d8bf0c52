package intercept

import (
	"sync"
	"testing"
	"testing/synctest"

	"github.com/dnsguard/dnsguard/datapath"
	"github.com/dnsguard/dnsguard/resolver"
)

// slowReplies is a datapath whose Reply blocks until resume is closed.
type slowReplies struct {
	packetPath
	resume     chan struct{}
	sent       sync.WaitGroup
	reinjected int
}

func (s *slowReplies) Reinject(*datapath.Packet, datapath.Reason) { s.reinjected++ }

func (s *slowReplies) Reply(*datapath.Packet, []byte) bool {
	<-s.resume
	s.sent.Done()
	return true
}

func TestLargeRepliesDoNotBlock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := &slowReplies{resume: make(chan struct{})}
		d.sent.Add(maxLargeReplies)
		h := &handler{datapath: d}
		for range maxLargeReplies + 3 {
			h.finish(new(datapath.Packet), resolver.Result{Action: resolver.Reply, Msg: make([]byte, largeReply+1)})
		}
		close(d.resume)
		d.sent.Wait()
		if d.reinjected != 3 {
			t.Errorf("%d queries were reinjected, want 3", d.reinjected)
		}
	})
}

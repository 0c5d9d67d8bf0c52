package resolver

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/datapath"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// What only the kernel answers is used all the same: it is renewed in the last tenth of its life.
func TestTapRenews(t *testing.T) {
	testenv.Require(t)
	synctest.Test(t, func(t *testing.T) {
		f := &fakeForwarder{answer: addressOf(t, 100)}
		r := newTestResolver(t, f)
		defer end(t, r)
		p, err := datapath.New(datapath.Config{})
		if err != nil {
			t.Fatal(err)
		}
		defer p.Close()
		u := newTapReader(r, p)
		newClient(t, r, "10.0.0.1", UDP).lookup("api.example.com.")
		name := []byte("\x03api\x07example\x03com\x00")
		for _, c := range []struct{ after, asked int }{{1, 1}, {88, 1}, {95, 2}, {96, 2}} {
			time.Sleep(time.Duration(c.after)*time.Second - r.cache.Now())
			u.Used(name, dns.TypeA)
			synctest.Wait()
			if got := f.total(); got != c.asked {
				t.Errorf("after %d s the upstream had %d questions, want %d", c.after, got, c.asked)
			}
		}
	})
}

// TestClosedTaps: what a closed tap has counted stays, and its memory does not.
func TestClosedTaps(t *testing.T) {
	testenv.Require(t)
	r := newTestResolver(t, &fakeForwarder{})
	defer end(t, r)
	for range 2 {
		p, err := datapath.New(datapath.Config{})
		if err != nil {
			t.Fatal(err)
		}
		if err := p.Close(); err != nil { // before it serves: it is to touch no link
			t.Fatal(err)
		}
		_ = r.ServeTap(p) // ends at once
		u := newTapReader(r, p)
		u.c.misses.Add(1)
		r.dropTap(u)
	}
	if s := r.Stats(); len(r.taps) != 0 || s.Misses != 2 {
		t.Errorf("%d taps are kept, %d misses are counted, want none and 2", len(r.taps), s.Misses)
	}
}

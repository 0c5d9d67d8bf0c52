package upstream

import (
	"math/rand/v2"
	"net"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"
)

var longestName = strings.Repeat(strings.Repeat("a", 62)+".", 4)

// withAddresses fills a message to almost 64 KiB with random addresses of longestName.
func withAddresses(m *dns.Msg) {
	m.Compress = true
	random := rand.NewChaCha8([32]byte{})
	for range 4000 {
		rr := &dns.A{Hdr: dns.RR_Header{Name: longestName, Rrtype: dns.TypeA, Class: dns.ClassINET}, A: make(net.IP, 4)}
		_, _ = random.Read(rr.A) // never fails
		m.Extra = append(m.Extra, rr)
	}
}

// withPointers fills a message with records that consist of three pointers to longestName.
func withPointers(m *dns.Msg) {
	m.Compress = true
	header := dns.RR_Header{Name: longestName, Rrtype: dns.TypeMINFO}
	for range 4000 {
		m.Extra = append(m.Extra, &dns.MINFO{Hdr: header, Rmail: longestName, Email: longestName})
	}
}

func TestExpansionLimit(t *testing.T) {
	for want, fill := range map[string]func(*dns.Msg){"NOERROR": withAddresses, "network": withPointers} {
		synctest.Test(t, func(t *testing.T) { newServers(t, TCPOnly, modified(fill)).expect(external, want, time.Second) })
	}
}

// A client's large responses wait for each other, but not for time to pass or for another client's.
func TestDecodingIsPerClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newServers(t, TCPOnly, modified(withAddresses))
		busy := n.client(addr(1).Addr()).decoding
		busy.take(t.Context())
		var wg sync.WaitGroup
		wg.Go(func() {
			if failed, slowest := n.load("large.", 10, 0, 1); failed > 0 || slowest != 101*ms {
				t.Errorf("%d failed and the slowest took %v, want 0 and 101ms", failed, slowest)
			}
		})
		time.Sleep(100 * ms)
		n.expect(external, "NOERROR", ms)
		busy.release()
		wg.Wait()
	})
}

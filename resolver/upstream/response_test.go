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
	for range 4000 {
		m.Extra = append(m.Extra, &dns.MINFO{Hdr: dns.RR_Header{Name: longestName, Rrtype: dns.TypeMINFO}, Rmail: longestName, Email: longestName})
	}
}

func TestExpansionLimit(t *testing.T) {
	for want, fill := range map[string]func(*dns.Msg){"NOERROR": withAddresses, "network": withPointers} {
		synctest.Test(t, func(t *testing.T) { newServers(t, TCPOnly, modified(fill)).expect(external, want, time.Second) })
	}
}

// A client's large responses are paced, and do not delay those of another.
func TestDecodingIsPerClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, start := newServers(t, TCPOnly, modified(withAddresses)), time.Now()
		var wg sync.WaitGroup
		wg.Go(func() {
			if failed, _ := n.load("large.", 6, 0, 1); failed > 0 || time.Since(start) < 500*ms {
				t.Errorf("%d failed after %v, want 6 MiB to take at least 500 ms", failed, time.Since(start))
			}
		})
		time.Sleep(100 * ms)
		n.expect(external, "NOERROR", ms)
		wg.Wait()
	})
}

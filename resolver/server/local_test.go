//go:build linux

package server

import (
	"context"
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/miekg/dns"
)

// On a wildcard socket, a deferred response comes from its own query's destination
// address.
func TestWaiterKeepsItsLocalAddress(t *testing.T) {
	release := make(chan struct{})
	waiting := make(chan struct{})
	srv := newTestServer(t, &fakeForwarder{answer: func(ctx context.Context, m *dns.Msg) error {
		if strings.HasPrefix(m.Question[0].Name, "miss") {
			waiting <- struct{}{}
			<-release
		}
		return addressOf(t, 60)(ctx, m)
	}})
	bound := serve(t, srv, "0.0.0.0:0", 1)
	var conns []*dns.Conn
	for i := range 4 {
		// A connected socket discards responses from the wrong source address.
		addr := netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, 0, 0, byte(i + 1)}), bound.addr.Port())
		conn := &dns.Conn{Conn: dial(t, "udp", addr)}
		conns = append(conns, conn)
		if err := conn.WriteMsg(query(fmt.Sprintf("miss%d.example.com.", i), dns.TypeA)); err != nil {
			t.Fatal(err)
		}
		<-waiting // so that each is in the first buffer of its batch
	}
	close(release)
	for i, conn := range conns {
		if _, err := conn.ReadMsg(); err != nil {
			t.Fatalf("query to 127.0.0.%d: %v", i+1, err)
		}
	}
}

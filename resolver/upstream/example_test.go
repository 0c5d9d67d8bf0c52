package upstream_test

import (
	"context"
	"fmt"
	"net"
	"net/netip"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/internal/dnswire"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

// Forward every name to one server.
func Example() {
	conn, err := net.ListenUDP("udp", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		panic(err)
	}
	server := &dns.Server{PacketConn: conn, Handler: dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
		m := new(dns.Msg).SetReply(q)
		record, _ := dns.NewRR(q.Question[0].Name + " 300 IN A 192.0.2.1")
		m.Answer = []dns.RR{record}
		_ = w.WriteMsg(m)
	})}
	go func() { _ = server.ActivateAndServe() }()
	defer func() { _ = conn.Close() }()

	addr := conn.LocalAddr().(*net.UDPAddr).AddrPort()
	config := upstream.Config{
		Routes: []upstream.Route{{Zones: []string{"."}, Servers: []netip.AddrPort{addr}}},
	}
	monitor, stop := newMonitor(config, nil) // a health.Monitor that watches config
	defer stop()
	f, err := upstream.New(config, monitor)
	if err != nil {
		panic(err)
	}
	defer f.Close()

	name, _ := dnswire.ParseName("www.example")
	resp, err := f.Exchange(context.Background(), upstream.Query{Name: name, Type: dns.TypeA, Class: dns.ClassINET})
	if err != nil {
		panic(err)
	}
	if err := resp.Decode(func(m *dns.Msg) { fmt.Println(m.Answer[0]) }); err != nil {
		fmt.Println(err)
	}
	// Output: www.example.	300	IN	A	192.0.2.1
}

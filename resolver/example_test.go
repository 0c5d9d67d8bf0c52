package resolver_test

import (
	"context"
	"fmt"
	"net/netip"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/resolver"
	"github.com/dnsguard/dnsguard/resolver/cache"
	"github.com/dnsguard/dnsguard/resolver/upstream"
)

// everywhere answers each question with the same address, in place of an
// [upstream.Forwarder].
type everywhere struct{}

func (everywhere) Exchange(_ context.Context, q upstream.Query) (a upstream.Response, err error) {
	name, _, _ := dns.UnpackDomainName(q.Name, 0)
	m := new(dns.Msg).SetReply(new(dns.Msg).SetQuestion(name, q.Type))
	record, _ := dns.NewRR(name + " 300 IN A 192.0.2.1")
	m.Answer = []dns.RR{record}
	return upstream.Response{Msg: m}, nil
}

// A resolver serves an address, and a client asks there.
func Example() {
	zones, err := cache.NewZones([]cache.Zone{{Name: ".", Terms: cache.Terms{Positive: time.Hour, Negative: time.Minute}}})
	if err != nil {
		panic(err)
	}
	c, err := cache.New(8 << 20)
	if err != nil {
		panic(err)
	}
	r, err := resolver.New(c, resolver.Settings{
		Forwarder: everywhere{}, Zones: zones, StaleAfter: 1200 * time.Millisecond,
		Limits: resolver.Limits{InFlight: 5000, InFlightPerClient: 500, Conns: 250, ConnsPerClient: 100},
	})
	if err != nil {
		panic(err)
	}
	ctx := context.Background()
	endpoint, err := resolver.Listen(ctx, netip.MustParseAddrPort("127.0.0.1:0"), resolver.ListenOptions{Readers: 1})
	if err != nil {
		panic(err)
	}
	if err := r.Serve(endpoint); err != nil {
		panic(err)
	}
	m, _, err := new(dns.Client).Exchange(new(dns.Msg).SetQuestion("www.example.", dns.TypeA), endpoint.Addr.String())
	if err != nil {
		panic(err)
	}
	fmt.Println(m.Answer[0])
	fmt.Println(r.Shutdown(ctx))
	// Output:
	// www.example.	300	IN	A	192.0.2.1
	// <nil>
}

package datapath_test

import (
	"fmt"
	"net/netip"
	"time"

	"github.com/dnsguard/dnsguard/datapath"
)

// refuse is a handler without an answer: each query goes on to the DNS Service.
type refuse struct{}

func (refuse) Serve(q *datapath.Query, _ []byte) ([]byte, bool) {
	fmt.Println(q.Client(), "asks")
	return nil, false
}
func (refuse) Served(int, time.Duration)  {}
func (refuse) Retry(*datapath.Query) bool { return true }
func (refuse) Used([]byte, uint16)        {}

// Example prints who on this node asks the DNS Service. It needs the capabilities BPF,
// NET_ADMIN and NET_RAW.
func Example() {
	t, err := datapath.New(datapath.Config{})
	if err != nil {
		fmt.Println(err)
		return
	}
	time.AfterFunc(time.Minute, func() { _ = t.Close() })
	if err := t.Update(datapath.Settings{Servers: []netip.Addr{netip.MustParseAddr("10.96.0.10")}}); err != nil {
		fmt.Println(err)
	}
	if err := t.Serve(refuse{}); err != nil {
		fmt.Println(err)
	}
}

package datapath_test

import (
	"net/netip"
	"syscall"
	"testing"
	"time"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// What clients lose while the daemon is killed, or replaced by another one.
func TestLosses(t *testing.T) {
	testenv.RequireSpeed(t)
	const rate = 500
	for _, c := range []struct {
		name   string
		clsact bool
		kill   bool
		misses int // lost at most
	}{
		{"kill", false, true, rate / 20},
		{"kill, clsact", true, true, rate / 4},
		{"upgrade", false, false, 0},
		{"upgrade, clsact", true, false, 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			l := testenv.New(t)
			testenv.AddDNS(t, l, "dns")
			pod := testenv.AddPod(t, l, "client")
			old := start(t, l, orders{Servers: servers(l), Clsact: c.clsact})
			served(t, l, old, pod)
			load := testbed.Load{Server: netip.AddrPortFrom(servers(l)[0], 53), Rate: rate, Queries: 3 * rate, Sockets: 8, Names: []string{name}}
			results := map[bool]chan *testbed.LoadResult{false: make(chan *testbed.LoadResult, 1), true: make(chan *testbed.LoadResult, 1)}
			for _, unique := range []bool{false, true} {
				load := load
				if load.Unique = unique; unique {
					load.Names = []string{"uncached.example.com."}
				}
				go func() {
					r, err := load.Run(t.Context(), pod.Namespace)
					if err != nil {
						t.Error(err)
					}
					results[unique] <- r
				}()
			}
			time.Sleep(time.Second) // of the load, which lasts three
			if c.kill {
				if err := old.Signal(syscall.SIGKILL); err != nil {
					t.Fatal(err)
				}
			} else {
				start(t, l, orders{Servers: servers(l), Clsact: c.clsact, Port: 1})
				old.tell(func(o *orders) { o.Close = true })
			}
			for unique, result := range results {
				r := <-result
				t.Log(r)
				most := 0
				if unique {
					most = c.misses
				}
				if r.Failed() > most {
					t.Errorf("%d queries lost, want at most %d", r.Failed(), most)
				}
			}
		})
	}
}

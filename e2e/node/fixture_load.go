//go:build linux

package node

import (
	"fmt"
	"net/netip"
	"sync"
	"testing"
	"time"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// stream is the load of one client.
type stream struct {
	name   string
	ns     *testbed.Namespace
	load   testbed.Load
	result *testbed.LoadResult
}

// drive starts all streams. wait logs their results and returns the number of failed queries.
func drive(t *testing.T, streams []*stream) (wait func() (failed int)) {
	t.Helper()
	var wg sync.WaitGroup
	for _, s := range streams {
		wg.Go(func() {
			r, err := s.load.Run(t.Context(), s.ns)
			if err != nil {
				t.Errorf("%s: %v", s.name, err)
			}
			s.result = r
		})
	}
	return func() int {
		wg.Wait()
		var sent, failed int
		for _, s := range streams {
			t.Logf("%-22s %v", s.name, s.result)
			sent += s.result.Sent
			failed += s.result.Failed()
		}
		t.Logf("%d of %d failed", failed, sent)
		return failed
	}
}

// after sleeps until d after start.
func after(start time.Time, d time.Duration) { time.Sleep(time.Until(start.Add(d))) }

// cachedLoad queries cachedName.
func cachedLoad(server netip.AddrPort, rate, queries int) testbed.Load {
	return testbed.Load{
		Server:  server,
		Names:   []string{cachedName},
		Rate:    rate,
		Queries: queries,
		Timeout: clientTimeout,
	}
}

// uncachedLoad is like cachedLoad with a new external name for each query.
func uncachedLoad(server netip.AddrPort, rate, queries int) testbed.Load {
	l := cachedLoad(server, rate, queries)
	l.Names = []string{"uncached.example.com."}
	l.Unique = true
	return l
}

// streamsOver returns one stream of the load for each path.
func streamsOver(paths []clientPath, load testbed.Load) (streams []*stream) {
	for i, p := range paths {
		s := &stream{name: fmt.Sprintf("%v %v %s", p, load.Server.Addr(), load.Names[0]), ns: p.ns, load: load}
		s.load.TCP = p.network == "tcp"
		if load.Unique { // or the streams would share their upstream queries
			s.load.Names = []string{fmt.Sprint(i, ".", load.Names[0])}
		}
		streams = append(streams, s)
	}
	return streams
}

// misses returns a stream of queries from n.pod for unique names under zone.
func (n *node) misses(server netip.AddrPort, zone string, rate, queries int) *stream {
	return &stream{name: zone, ns: n.pod.Namespace, load: testbed.Load{
		Server:  server,
		Rate:    rate,
		Queries: queries,
		Sockets: 4,
		Names:   []string{zone},
		Unique:  true,
		Timeout: answerTime,
	}}
}

// hotLoad returns a stream of queries for a cached name.
func (n *node) hotLoad(pod *testbed.Pod, overTCP bool, rate int, length time.Duration) *stream {
	s := &stream{name: "hot", ns: pod.Namespace, load: testbed.Load{
		Server:  listen4,
		TCP:     overTCP,
		Rate:    rate,
		Queries: int(float64(rate) * length.Seconds()),
		Sockets: 4,
		Names:   []string{cachedName},
		Timeout: 4 * time.Second,
	}}
	if overTCP {
		s.load.Sockets = 0
	}
	return s
}

// bystanders sends misses from n.pod and the host, over UDP and TCP. wait fails the test if one is
// lost.
func (n *node) bystanders(length time.Duration) (wait func()) {
	n.t.Helper()
	const rate = 20
	done := drive(n.t, streamsOver(n.clientPaths(), uncachedLoad(clusterIP4, rate, rate*int(length.Seconds()))))
	return func() {
		n.t.Helper()
		if failed := done(); failed > 0 {
			n.t.Errorf("other clients lost %d lookups", failed)
		}
	}
}

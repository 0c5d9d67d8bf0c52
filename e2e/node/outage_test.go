package node

import (
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// stream is one kind of client.
type stream struct {
	name   string
	ns     *testbed.Namespace
	load   testbed.Load
	result *testbed.LoadResult
}

// drive runs all streams; the returned function waits for their end, logs what
// became of them and returns how many queries failed.
func drive(t *testing.T, streams []*stream) (wait func() (lost int)) {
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
		sent, lost := 0, 0
		for _, s := range streams {
			t.Logf("%-22s %v", s.name, s.result)
			sent, lost = sent+s.result.Sent, lost+s.result.Failed()
		}
		t.Logf("lost %d of %d", lost, sent)
		return lost
	}
}

// after waits until a moment of a schedule.
func after(start time.Time, d time.Duration) { <-time.After(time.Until(start.Add(d))) }

// TestNodeOutages: whatever becomes of the daemon, pods and the node's own processes are
// answered, and it serves again when it is back.
func TestNodeOutages(t *testing.T) {
	testenv.RequireSpeed(t)
	const rate, length = 300, 3 * time.Second
	for _, tt := range []struct {
		name string
		// lost is how many of 300 queries a second and kind may be in its hands.
		lost int
		do   func(n *node, d *daemon) *daemon
	}{
		{"killed", rate / 10, func(n *node, d *daemon) *daemon {
			d.kill()
			return n.start("b", intercepting(n)...)
		}},
		{"ended", 0, func(n *node, d *daemon) *daemon {
			d.stop()
			return n.start("b", intercepting(n)...)
		}},
		// Those that it has read when it stops are asked again by their clients.
		{"hangs", rate, func(_ *node, d *daemon) *daemon {
			d.signal(syscall.SIGSTOP)
			<-time.After(1500 * time.Millisecond)
			d.signal(syscall.SIGCONT)
			return d
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			n := newNode(t)
			n.t = t
			d := n.start("a", intercepting(n)...)
			var streams []*stream
			for _, server := range n.servers() {
				if !n.intercepted(n.pod, server) {
					t.Errorf("queries to %v are not taken", server)
				}
				streams = append(streams,
					&stream{name: "hits, " + server.String(), ns: n.pod.Namespace, load: testbed.Load{Server: server, Names: []string{cachedName}, Sockets: 4}},
					&stream{name: "misses, " + server.String(), ns: n.pod.Namespace, load: testbed.Load{Server: server, Names: []string{"uncached.example.com."}, Unique: true}},
				)
			}
			streams = append(streams, &stream{name: "the node's", ns: n.Node.Namespace, load: testbed.Load{Server: clusterIP4, Names: []string{cachedName}}})
			for _, s := range streams {
				s.load.Rate, s.load.Queries, s.load.Timeout = rate/len(streams), int(rate*length.Seconds())/len(streams), 3*time.Second
			}
			start := time.Now()
			wait := drive(t, streams)
			after(start, 500*time.Millisecond)
			d = tt.do(n, d)
			defer d.stop()
			if lost := wait(); lost > tt.lost {
				t.Errorf("%d queries lost", lost)
			}
			if !n.intercepted(n.pod, clusterIP4) {
				t.Error("queries are not taken again")
			}
		})
	}
}

// TestNodeStaleForPods: all DNS pods are silent for longer than a name lives. A pod that has
// asked for it before gets the expired answer, from the moment at which the upstream is known
// to be down.
func TestNodeStaleForPods(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.t = t
	d := n.start("a", append(intercepting(n), `cache: {zones: {".": {positive: 1s}}}`)...)
	defer d.stop()
	if !n.intercepted(n.pod, clusterIP4) {
		t.Fatal("queries are not taken")
	}
	const short = "soon.example.com."
	if err := n.query(n.pod.Namespace, "udp", clusterIP4, short); err != nil {
		t.Fatal(err)
	}
	for _, pod := range n.dns {
		if err := pod.Server.SetFaults(testbed.Faults{Unresponsive: true}); err != nil {
			t.Fatal(err)
		}
	}
	unknown := testbed.Load{Server: clusterIP4, Names: []string{"uncached.example.com."}, Unique: true, Rate: 50, Queries: 750, Timeout: time.Second}
	known := testbed.Load{Server: clusterIP4, Names: []string{short}, Rate: 10, Queries: 150, Timeout: 2 * time.Second}
	streams := []*stream{
		{name: "an expired name", ns: n.pod.Namespace, load: known},
		{name: "unknown names", ns: n.pod.Namespace, load: unknown},
	}
	drive(t, streams)()
	if r := streams[0].result; r.Failed() > 40 { // 4 s of them
		t.Errorf("%d of %d queries for the expired name failed", r.Failed(), r.Sent)
	}
}

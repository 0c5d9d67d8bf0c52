//go:build linux && !race

package kube

import (
	"fmt"
	"net/http/httptest"
	"os"
	"os/exec"
	goruntime "runtime"
	"runtime/debug"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/rest"
)

// TestMemory measures the peak resident memory of the initial list, and the heap that remains. The
// watcher runs in a child process, so that the fake server's memory does not count.
func TestMemory(t *testing.T) {
	const serverVariable = "DNSGUARD_TEST_SERVER"
	if host := os.Getenv(serverVariable); host != "" {
		printMemory(t, host)
		return
	}
	for _, tt := range []struct {
		name       string
		count      int
		object     func(i int) runtime.Object
		peak, heap float64 // MiB
	}{
		{"10000 Services", 10_000, typicalService, 20, 3},
		{"15 huge Pods", 15, hugePod, 64, 8}, // client-go keeps a buffer as large as the largest event
	} {
		a := startAPI(t)
		for i := range tt.count {
			a.put(tt.object(i))
		}
		server := httptest.NewServer(a)
		t.Cleanup(server.Close)
		for _, streaming := range []bool{true, false} {
			t.Run(fmt.Sprintf("%s, streaming=%v", tt.name, streaming), func(t *testing.T) {
				a.configure(func() { a.noWatchList = !streaming })
				child := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestMemory$", "-test.timeout=2m")
				// A concurrent collector overshoots by an amount that depends on the host's load.
				// Huge pages and more threads would also add to the peak.
				child.Env = []string{serverVariable + "=" + server.URL, "GODEBUG=gcstoptheworld=2,disablethp=1", "GOMAXPROCS=2"}
				out, err := child.CombinedOutput()
				var objects int
				var peak, heap float64
				if n, _ := fmt.Sscan(string(out), &objects, &peak, &heap); n != 3 || err != nil {
					t.Fatalf("%v: %s", err, out)
				}
				t.Logf("%d objects: peak RSS +%.1f MiB, heap +%.1f MiB", objects, peak, heap)
				if objects != tt.count || peak > tt.peak || heap > tt.heap {
					t.Errorf("want %d objects, and at most %v and %v MiB", tt.count, tt.peak, tt.heap)
				}
			})
		}
	}
}

// printMemory syncs a Watcher and prints the number of objects and the growth of peak RSS and heap.
func printMemory(t *testing.T, host string) {
	usage := func() (peak, heap float64) {
		debug.FreeOSMemory()
		status, err := os.ReadFile("/proc/self/status")
		must(t, err)
		_, hwm, _ := strings.Cut(string(status), "VmHWM:")
		_, err = fmt.Sscan(hwm, &peak)
		must(t, err)
		var m goruntime.MemStats
		goruntime.ReadMemStats(&m)
		return peak / 1024, float64(m.HeapAlloc) / (1 << 20)
	}
	api, err := newAPI(&rest.Config{Host: host})
	must(t, err)
	w := New(Config{
		Source:          api,
		DNSService:      kubeDNS,
		NodeName:        thisNode,
		OnChange:        func(*State) {},
		OnProblem:       func(WatchStats) {},
		OnServiceChange: func(Name) {},
	})
	peakBefore, heapBefore := usage()
	go w.Run(t.Context())
	for !w.Stats().Synced || !w.Stats().Services.Synced {
		time.Sleep(10 * time.Millisecond)
	}
	peak, heap := usage()
	fmt.Println(len(w.allServices.objects)+len(w.state().Clients), peak-peakBefore, heap-heapBefore)
}

// typicalService has about 2 KB of metadata, like one created with kubectl apply.
func typicalService(i int) runtime.Object {
	return dnsService(func(s *corev1.Service) {
		s.Namespace = fmt.Sprint("team-namespace-", i%500)
		s.Name = fmt.Sprint("checkout-backend-", i)
		s.Labels = map[string]string{"app.kubernetes.io/name": s.Name, "app.kubernetes.io/part-of": s.Namespace}
		s.Spec.Selector = s.Labels
		s.Annotations = map[string]string{corev1.LastAppliedConfigAnnotation: strings.Repeat("x", 2000)}
	})
}

// hugePod is close to etcd's limit of 1.5 MiB, and several times larger when decoded.
func hugePod(i int) runtime.Object {
	return runningPod("shop", fmt.Sprint("huge-", i), fmt.Sprint("10.244.1.", i), func(p *corev1.Pod) {
		p.Annotations = map[string]string{InterceptAnnotation: strings.Repeat("x", 250_000)}
		owner := metav1.OwnerReference{Kind: "DaemonSet", Name: strings.Repeat("x", 400_000), Controller: new(true)}
		p.OwnerReferences = []metav1.OwnerReference{owner}
		p.Spec.InitContainers = []corev1.Container{{Args: make([]string, 200_000)}}
		p.Labels = map[string]string{}
		for j := range 6000 {
			p.Labels[fmt.Sprint("l", j)] = strings.Repeat("x", 60)
		}
	})
}

//go:build linux && vm

package datapath

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/rlimit"

	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// The daemon waits for the verifier at every start. The number of verified instructions depends on
// the kernel, so only scripts/kernels.sh runs this test.
func TestKernelVerifierBudget(t *testing.T) {
	testenv.Require(t)
	const budget = 80_000 // instructions; dnsguard_ingress needs 60,000 on Linux 5.10, and about 69,000 on 7.2
	must(t, rlimit.RemoveMemlock())
	spec, err := loadProgram()
	must(t, err)
	// ProgramInfo has the count only from Linux 5.16, commit aba64c7da983 ("bpf: Add verified_insns to
	// bpf_prog_info and fdinfo").
	loaded, err := ebpf.NewCollectionWithOptions(spec, ebpf.CollectionOptions{
		Programs: ebpf.ProgramOptions{LogLevel: ebpf.LogLevelStats},
	})
	must(t, err)
	defer loaded.Close()

	for name, program := range loaded.Programs {
		_, stats, _ := strings.Cut(program.VerifierLog, "\nprocessed ")
		var processed int
		if _, err := fmt.Sscanf(stats, "%d insns", &processed); err != nil {
			t.Fatalf("%s: no count in the verifier's log %q: %v", name, program.VerifierLog, err)
		}
		t.Logf("%s: %d instructions", name, processed)
		if processed > budget {
			t.Errorf("%s: the verifier processed %d instructions, want at most %d", name, processed, budget)
		}
	}
}

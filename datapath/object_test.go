package datapath

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// The committed object is what its source says. With another compiler than that of the object it is
// built all the same, and must load and answer.
func TestObject(t *testing.T) {
	testenv.Require(t)
	version, err := exec.CommandContext(t.Context(), "clang", "--version").Output()
	if err != nil {
		testenv.Missing(t, err)
	}
	// As bpf2go does it.
	object := filepath.Join(t.TempDir(), "object")
	for _, args := range [][]string{
		{
			"clang", "-O2", "-Wall", "-Werror", "-mcpu=v2", "-idirafter", "/usr/include/x86_64-linux-gnu", "-idirafter", "/usr/include/aarch64-linux-gnu",
			"-target", "bpfel", "-c", "bpf/tap.c", "-o", object, "-fno-ident", "-fdebug-compilation-dir", ".", "-g",
		},
		{"llvm-strip", "-g", object},
	} {
		if out, err := exec.CommandContext(t.Context(), args[0], args[1:]...).CombinedOutput(); err != nil {
			t.Fatalf("%v: %v\n%s", args, err, out)
		}
	}
	built, err := os.ReadFile(object)
	if err != nil {
		t.Fatal(err)
	}
	if same := bytes.Equal(built, _ProgramBytes); same || strings.Contains(string(version), "version "+clang) {
		if !same {
			t.Error("program_bpfel.o is not what bpf/tap.c says: run go generate ./tap")
		}
		return
	}
	old := _ProgramBytes
	defer func() { _ProgramBytes = old }()
	_ProgramBytes = built
	b := newBench(t)
	if err := b.Learn([]byte("\x03api\x07example\x03com\x00"), dns.TypeA, 1, func() *Answer { return &Answer{Left: time.Minute} }); err != nil {
		t.Fatal(err)
	}
	query := b.query(true, true, pack(t, new(dns.Msg).SetQuestion("api.example.com.", dns.TypeA)))
	b.prove(query)
	if got := b.ingress(query); got != hit {
		t.Errorf("the query is %s, want %s", got, hit)
	}
}

//go:build linux

package main

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/dnsguard/dnsguard/e2e/testbed/hostenv"
)

// Go ends a process that writes to a broken standard output, so this daemon needs its own.
func TestQueryLogReaderExits(t *testing.T) {
	const variable = "DNSGUARD_TEST_CONFIG"
	if file := os.Getenv(variable); file != "" {
		os.Exit(execute(context.Background(), os.Stdout, os.Stderr, []string{"run", "--config", file, "--log.queries=all"}))
	}
	r := &running{t: t, log: new(lines), listen: freeAddr(), http: freeAddr().String(), control: filepath.Join(hostenv.SocketDir(t), "control.sock"), code: make(chan int, 1)}
	// An earlier test may have dropped the capabilities that root needs to reach os.Args[0].
	cmd := exec.CommandContext(t.Context(), "/proc/self/exe", "-test.run=^"+t.Name()+"$")
	cmd.Env = append(os.Environ(), variable+"="+writeFile(t, "config.yaml", r.configuration(r.listen, startUpstream(t, "192.0.2.1"), "")))
	cmd.Stderr = r.log
	reader, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	_ = reader.Close()
	r.end = func() {} // the test's context kills it
	go func() {
		_ = cmd.Wait()
		r.code <- cmd.ProcessState.ExitCode()
	}()
	t.Cleanup(func() { <-r.code })

	r.eventually("ready", r.ready)
	if got := r.lookup("udp", r.listen, "example.org."); got != "192.0.2.1" {
		t.Fatal(got)
	}
	r.eventually("counting the record as dropped", func() bool { return r.exports("dnsguard_query_log_dropped_total 1") })
}

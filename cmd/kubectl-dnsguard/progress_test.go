package main

import (
	"os"
	"strings"
	"testing"

	"github.com/dnsguard/dnsguard/cmd/kubectl-dnsguard/internal/remote"
)

func TestProgress(t *testing.T) {
	shown := func(nodes int) string {
		var terminal strings.Builder
		s := &session{terminal: &terminal, daemons: make([]remote.Daemon, nodes)}
		if _, err := s.queryAll(func(int, remote.Daemon) error { return nil }); err != nil {
			t.Fatal(err)
		}
		return terminal.String()
	}
	if got := shown(maxExecs); got != "" {
		t.Errorf("for few nodes: %q", got)
	}
	const last = "queried 100 of 100 nodes; interrupt to see the results so far"
	got := shown(100)
	if !strings.HasPrefix(got, "\rqueried 0 of 100") || !strings.HasSuffix(got, last+"\r"+strings.Repeat(" ", len(last))+"\r") || strings.Contains(got, "\n") {
		t.Errorf("want one line that counts up and is erased, got %q", got)
	}
}

func TestFileIsNoTerminal(t *testing.T) {
	f, err := os.Open(writeFile(t, "log", ""))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if terminalOf(printable{f}) != nil {
		t.Error("progress would be written to a file")
	}
}

//go:build linux

package testbed_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

// roleEnv makes the test binary act as a child process instead of running tests.
const roleEnv = "DNSGUARD_TESTBED_ROLE"

// reportedEnv optionally names a file that the child creates after it has printed its report.
const reportedEnv = "DNSGUARD_TESTBED_REPORTED"

func TestMain(m *testing.M) {
	role := os.Getenv(roleEnv)
	if role == "" {
		os.Exit(m.Run())
	}
	fmt.Fprintln(os.Stderr, runRole(role))
	os.Exit(1)
}

// childReport is what a child process prints about itself.
type childReport struct {
	Pid, Group int
	Namespace  string
	Scratch    map[string]string // contents of the files below /run
	Child      int               // a child of its own
}

// runRole prints a childReport and waits to be killed.
func runRole(role string) error {
	ns, err := os.Readlink("/proc/self/ns/net")
	if err != nil {
		return err
	}
	r := childReport{Pid: os.Getpid(), Group: syscall.Getpgrp(), Namespace: ns, Scratch: make(map[string]string)}
	switch role {
	case "exit":
		return errors.New("exiting on request")
	case "ignore-sigterm":
		signal.Ignore(syscall.SIGTERM)
	case "scratch":
		err = filepath.WalkDir("/run", func(path string, d os.DirEntry, err error) error {
			if err != nil || d.IsDir() {
				return err
			}
			data, err := os.ReadFile(path)
			r.Scratch[path] = string(data)
			return err
		})
	case "testbed":
		r.Child, err = holdTestbed()
	}
	if err != nil {
		return err
	}
	if err := json.NewEncoder(os.Stdout).Encode(r); err != nil {
		return err
	}
	if file := os.Getenv(reportedEnv); file != "" {
		if err := os.WriteFile(file, nil, 0o600); err != nil {
			return err
		}
	}
	time.Sleep(time.Hour) // select{} would be a deadlock to the runtime
	return nil
}

// holdTestbed creates a testbed with a child process and never closes it.
func holdTestbed() (child int, err error) {
	l, err := testbed.New()
	if err != nil {
		return 0, err
	}
	d, err := l.AddDNS(context.Background(), "dns-a", testbed.ClusterZone())
	if err != nil {
		return 0, err
	}
	if err := l.DNS.SetEndpoints(testbed.Endpoints(d)...); err != nil {
		return 0, err
	}
	_, r, err := startRole(l.Node.Namespace, "wait", map[string][]byte{"held-by-testbed": nil})
	return r.Pid, err
}

// startRole starts this test binary in the namespace and waits for its report.
func startRole(ns *testbed.Namespace, role string, files map[string][]byte) (*testbed.Process, childReport, error) {
	var r childReport
	exe, err := os.Executable()
	if err != nil {
		return nil, r, err
	}
	out, in := io.Pipe()
	p, err := ns.Start(testbed.Command{
		Path:   exe,
		Env:    append(os.Environ(), roleEnv+"="+role),
		Stdout: in,
		Stderr: os.Stderr,
		Files:  files,
	})
	if err != nil {
		return nil, r, err
	}
	go func() {
		<-p.Done()
		_ = in.Close()
	}()
	err = json.NewDecoder(out).Decode(&r)
	return p, r, err
}

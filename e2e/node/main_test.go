//go:build linux && (system || long)

package node

import (
	"flag"
	"fmt"
	"os"
	"strconv"
	"testing"
)

func TestMain(m *testing.M) {
	if text := os.Getenv(confineEnv); text != "" {
		becomeConfined(text)
	}
	if os.Getenv(goLookupEnv) != "" {
		goLookups(os.Stdin, os.Stdout)
		return
	}
	// The command line is parsed later and takes precedence.
	err := flag.Set("test.parallel", strconv.Itoa(parallelTests))
	if err == nil {
		buildDir, err = os.MkdirTemp("", "dnsguard-test")
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	defer os.RemoveAll(buildDir)
	m.Run()
}

//go:build linux && (system || long)

package node

import (
	"flag"
	"fmt"
	"os"
	"strconv"
	"testing"

	"github.com/dnsguard/dnsguard/e2e/testbed/hostenv"
)

func TestMain(m *testing.M) {
	if text := os.Getenv(confineEnv); text != "" {
		becomeConfined(text)
	}
	if os.Getenv(goLookupEnv) != "" {
		goLookups(os.Stdin, os.Stdout)
		return
	}
	hostenv.UnsetClusterVariables()
	// The command line is parsed later and takes precedence.
	err := flag.Set("test.parallel", strconv.Itoa(parallelTests))
	if err == nil {
		buildDir, err = os.MkdirTemp(os.Getenv("GOTMPDIR"), "dnsguard-test") // TMPDIR may be mounted noexec
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	defer os.RemoveAll(buildDir)
	m.Run()
}

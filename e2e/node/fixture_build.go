//go:build linux

package node

import (
	"context"
	"debug/buildinfo"
	"os"
	"path/filepath"
	"runtime/debug"
	"slices"
	"sync"
	"testing"

	"github.com/dnsguard/dnsguard/e2e/testbed"
	"github.com/dnsguard/dnsguard/e2e/testbed/testenv"
)

// root is the top of the repository.
const root = "../.."

// buildDir holds the programs that are built once per run.
var buildDir string

var builds sync.Map // program name to its memoized build function

// buildOnce returns the path of a program, which it builds on first use.
func buildOnce(t *testing.T, name string, build func(context.Context) (string, error)) string {
	t.Helper()
	once, _ := builds.LoadOrStore(name, sync.OnceValues(func() (string, error) { return build(context.Background()) }))
	exe, err := once.(func() (string, error))()
	testenv.Must(t, err)
	return exe
}

// built returns the path of the dnsguard binary, which has the race detector if the tests do.
func built(t *testing.T) string {
	t.Helper()
	if exe := os.Getenv(testenv.BinaryEnv); exe != "" {
		return exe
	}
	return buildOnce(t, "dnsguard", func(ctx context.Context) (string, error) {
		if testenv.Race {
			return testbed.BuildDaemon(ctx, root, buildDir, "-race")
		}
		return testbed.BuildDaemon(ctx, root, buildDir)
	})
}

// tool returns the path of a program from a nested module.
func tool(t *testing.T, dir string) string {
	t.Helper()
	return buildOnce(t, dir, func(ctx context.Context) (string, error) { return testbed.BuildTool(ctx, root, dir) })
}

// libcProgram returns the path of the getaddrinfo client for a C library.
func libcProgram(t *testing.T, libc testbed.Libc) string {
	t.Helper()
	return buildOnce(t, string(libc), func(ctx context.Context) (string, error) { return libc.Compile(ctx, buildDir) })
}

// useReleaseBuild makes the node run a dnsguard without cgo, since no other can drop capabilities.
func (n *node) useReleaseBuild() {
	n.t.Helper()
	info, err := buildinfo.ReadFile(n.exe)
	must(n.t, err)
	if slices.Contains(info.Settings, debug.BuildSetting{Key: "CGO_ENABLED", Value: "0"}) {
		return
	}
	n.exe = buildOnce(n.t, "release", func(ctx context.Context) (string, error) {
		return testbed.BuildDaemon(ctx, root, filepath.Join(buildDir, "release"))
	})
}

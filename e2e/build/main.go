//go:build linux

// Command build compiles the third-party programs that the tests in e2e/node or
// e2e/cluster would otherwise build on first use. Run it from the repository's root:
//
//	go run ./e2e/build node|cluster
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/dnsguard/dnsguard/e2e/kubelab"
	"github.com/dnsguard/dnsguard/e2e/testbed"
)

func main() {
	if err := build(context.Background(), strings.Join(os.Args[1:], " ")); err != nil {
		fmt.Fprintln(os.Stderr, "build:", err)
		os.Exit(1)
	}
}

func build(ctx context.Context, suite string) error {
	switch suite {
	case "node":
		for _, dir := range []string{"e2e/tools/coredns", "e2e/tools/grpc-client", "e2e/sidecar"} {
			if _, err := testbed.BuildTool(ctx, ".", dir); err != nil {
				return err
			}
		}
		return nil
	case "cluster":
		_, err := kubelab.Build(ctx, ".", os.Stderr)
		return err
	}
	return errors.New("usage: go run ./e2e/build node|cluster")
}

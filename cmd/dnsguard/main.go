//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"runtime/debug"

	"github.com/spf13/cobra"

	"github.com/dnsguard/dnsguard/internal/admin"
	"github.com/dnsguard/dnsguard/internal/cli"
	"github.com/dnsguard/dnsguard/internal/config"
)

// version is set when the binary is linked.
var version = "unknown"

func main() {
	debug.SetTraceback("single") // the default, which Go turns off for a binary with file capabilities
	cli.Main(execute)
}

func rootCommand() *cobra.Command {
	root := &cobra.Command{
		Use: "dnsguard",
		Long: "dnsguard is a node-local DNS cache and conntrack guard for Kubernetes.\n" +
			"These commands act on this node. For other nodes and for migrate, use kubectl dnsguard.\n\n" +
			cli.ExitCodes,
	}
	cli.AddVersion(root, version)
	root.AddCommand(
		runCommand(),
		checkCommand(),
		statusCommand(),
		topCommand(),
		logCommand(),
		healthCommand(),
		explainCommand(),
		flushCommand(),
		flowsCommand(),
		rulesCommand(),
		cleanupCommand(),
	)
	return root
}

// execute runs a command line, prints its error, and returns the exit code.
func execute(ctx context.Context, stdout, stderr io.Writer, args []string) int {
	return cli.Execute(ctx, rootCommand(), stdout, stderr, args, func(err error) error {
		if problems, ok := errors.AsType[config.Problems](err); ok {
			fmt.Fprintln(stderr, problems) // each line starts with its location
			return cli.ExitError(cli.ExitFailure)
		}
		if response, ok := errors.AsType[*admin.StatusError](err); ok && response.Status == http.StatusBadRequest {
			return cli.WithCode(cli.ExitUsage, err)
		}
		if errors.Is(err, admin.ErrNoDaemon) {
			return cli.WithCode(cli.ExitNoDaemon, err)
		}
		return err
	})
}

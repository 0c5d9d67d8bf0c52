package main

import (
	"context"
	"io"

	"github.com/spf13/cobra"

	"github.com/dnsguard/dnsguard/cmd/kubectl-dnsguard/internal/remote"
	"github.com/dnsguard/dnsguard/internal/cli"
)

// version is set when the binary is linked.
var version = "unknown"

func main() { cli.Main(execute) }

func rootCommand() *cobra.Command {
	root := &cobra.Command{
		Use:         "kubectl-dnsguard",
		Annotations: map[string]string{cobra.CommandDisplayNameAnnotation: "kubectl dnsguard"},
		Long:        "Diagnose DNS in a cluster that runs dnsguard.\n\n" + cli.ExitCodes,
	}
	cli.AddVersion(root, version)
	cluster := remote.AddFlags(root.PersistentFlags(), root.Name()+"/"+version)
	root.AddCommand(
		statusCommand(cluster),
		topCommand(cluster),
		logCommand(cluster),
		explainCommand(cluster),
		flowsCommand(cluster),
		flushCommand(cluster),
		migrateCommand(cluster),
	)
	return root
}

// execute runs a command line, prints its error, and returns the exit code.
func execute(ctx context.Context, stdout, stderr io.Writer, args []string) int {
	unchanged := func(err error) error { return err } // the commands choose their own exit codes
	return cli.Execute(ctx, rootCommand(), printable{stdout}, printable{stderr}, args, unchanged)
}

package main

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/dnsguard/dnsguard/cmd/kubectl-dnsguard/internal/remote"
	"github.com/dnsguard/dnsguard/internal/cli"
)

func flushCommand(cluster *remote.Flags) *cobra.Command {
	cmd := cli.FlushCommand()
	cmd.Example = "  kubectl dnsguard flush example.com --all\n  kubectl dnsguard flush --node worker-1"
	target := targetFlags(cmd, cluster).withAll("every node")

	return target.withBody(func(ctx context.Context, s *session, args []string) error {
		zone := cli.FlushZone(args)
		if !s.all {
			return s.forward(ctx, "--", zone)
		}

		errs, err := s.queryAll(func(_ int, d remote.Daemon) error {
			_, err := s.client.Output(ctx, d, nodeTimeout, s.args("--", zone)...)
			return err
		})
		if err != nil {
			return err
		}
		flushed, err := s.reportErrors(errs)
		fmt.Fprintf(cmd.OutOrStdout(), "flushed %q on %d of %d nodes\n", zone, flushed, len(errs))
		return err
	})
}

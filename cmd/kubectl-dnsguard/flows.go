package main

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/dnsguard/dnsguard/cmd/kubectl-dnsguard/internal/remote"
	"github.com/dnsguard/dnsguard/internal/cli"
)

func flowsCommand(cluster *remote.Flags) *cobra.Command {
	cmd, _ := cli.FlowsCommand()
	cmd.Example = "  kubectl dnsguard flows --pod shop/cart-0\n  kubectl dnsguard flows --node worker-1 --stale"
	cli.OutputFlag(cmd)
	target := targetFlags(cmd, cluster)

	return target.withBody(func(ctx context.Context, s *session, _ []string) error {
		return s.forward(ctx)
	})
}

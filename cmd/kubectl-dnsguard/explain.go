package main

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/dnsguard/dnsguard/cmd/kubectl-dnsguard/internal/remote"
	"github.com/dnsguard/dnsguard/internal/cli"
)

func explainCommand(cluster *remote.Flags) *cobra.Command {
	cmd, _ := cli.ExplainCommand()
	cmd.Example = `  kubectl dnsguard explain api.example.com --pod shop/cart-0
  kubectl dnsguard explain db --node worker-1 --client-namespace shop`
	cli.OutputFlag(cmd)
	target := targetFlags(cmd, cluster)
	// dnsguard calls this --namespace, which here is kubectl's flag.
	namespace := cmd.Flags().String("client-namespace", "",
		"use the search list of a ClusterFirst pod in this namespace")
	cmd.MarkFlagsMutuallyExclusive("pod", "client", "client-namespace")

	return target.withBody(func(ctx context.Context, s *session, args []string) error {
		if *namespace != "" {
			return s.forward(ctx, "--namespace="+*namespace, "--", args[0])
		}
		return s.forward(ctx, "--", args[0])
	})
}

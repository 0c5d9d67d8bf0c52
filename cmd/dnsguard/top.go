//go:build linux

package main

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/dnsguard/dnsguard/internal/admin"
	"github.com/dnsguard/dnsguard/internal/admin/status"
	"github.com/dnsguard/dnsguard/internal/cli"
	"github.com/dnsguard/dnsguard/internal/config"
)

func topCommand() *cobra.Command {
	cmd := cli.TopCommand()
	cmd.Example = "  dnsguard top\n  dnsguard top --client-namespace shop --limit 5"
	output := cli.OutputFlag(cmd)
	selection := cli.SelectionFlags(cmd)
	return withConfig(cmd, func(ctx context.Context, cfg *config.Config, _ []string) error {
		ctx, cancel := context.WithTimeout(ctx, requestTimeout)
		defer cancel()
		var rows []status.Workload
		if err := admin.GetJSON(ctx, cfg.Control, "/top", &rows); err != nil {
			return err
		}
		return selection.Print(cmd, output, rows)
	})
}

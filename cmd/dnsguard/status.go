//go:build linux

package main

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/dnsguard/dnsguard/internal/admin"
	"github.com/dnsguard/dnsguard/internal/admin/status"
	"github.com/dnsguard/dnsguard/internal/cli"
	"github.com/dnsguard/dnsguard/internal/config"
	"github.com/dnsguard/dnsguard/internal/finding"
)

func statusCommand() *cobra.Command {
	cmd := cli.StatusCommand()
	cmd.Example = "  dnsguard status"
	output := cli.OutputFlag(cmd)
	return withPod(cmd, func(ctx context.Context, cfg *config.Config, _ []string) error {
		ctx, cancel := context.WithTimeout(ctx, requestTimeout)
		defer cancel()
		s := new(status.Status)
		if err := admin.GetJSON(ctx, cfg.Control, "/statusz", s); err != nil {
			return err
		}
		if err := output.Print(cmd, s, s.WriteText); err != nil {
			return err
		}
		if s.Severity >= finding.Degraded {
			return cli.ExitError(cli.ExitFailure)
		}
		return nil
	})
}

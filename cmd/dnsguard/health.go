//go:build linux

package main

import (
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/dnsguard/dnsguard/internal/admin"
	"github.com/dnsguard/dnsguard/internal/config"
)

func healthCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:     "health",
		Short:   "Check the daemon's liveness or readiness",
		Example: "  dnsguard health --ready",
		Args:    cobra.NoArgs,
	}
	ready := cmd.Flags().Bool("ready", false, "check readiness instead of liveness")
	timeout := cmd.Flags().Duration("timeout", time.Second, "how long to wait for the daemon")
	return withConfig(cmd, func(ctx context.Context, cfg *config.Config, _ []string) error {
		path := "/healthz"
		if *ready {
			path = "/readyz"
		}
		ctx, cancel := context.WithTimeout(ctx, *timeout)
		defer cancel()
		body, err := admin.Get(ctx, cfg.Control, path)
		if err != nil {
			return err
		}
		fmt.Fprintln(cmd.OutOrStdout(), body)
		return nil
	})
}

//go:build linux

package main

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/dnsguard/dnsguard/internal/config"
	"github.com/dnsguard/dnsguard/internal/settings"
)

func checkCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "check",
		Short: "Validate a configuration",
		Long: `Validate a configuration. Prints one line per problem and exits 1 if there are any.
Accepts the same flags as "dnsguard run".`,
		Example: "  dnsguard check --config /etc/dnsguard/config.yaml",
		Args:    cobra.NoArgs,
	}
	effective := cmd.Flags().Bool("print", false, "print the effective configuration, including defaults")
	return withConfig(cmd, func(_ context.Context, cfg *config.Config, _ []string) error {
		if err := settings.Check(cfg); err != nil {
			return err
		}
		if *effective {
			fmt.Fprint(cmd.OutOrStdout(), cfg.String())
		}
		return nil
	})
}

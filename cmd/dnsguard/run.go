//go:build linux

package main

import (
	"github.com/spf13/cobra"

	"github.com/dnsguard/dnsguard/internal/agent"
)

func runCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "run",
		Short: "Run the daemon",
		Long: `Run the daemon in the foreground. SIGTERM drains it, and SIGHUP is ignored.
The configuration is read at startup. Every key is also a flag, which overrides the file.`,
		Example: "  dnsguard run --listen 127.0.0.1:1053",
		Args:    cobra.NoArgs,
	}
	load, path := configFlags(cmd)
	cmd.RunE = func(*cobra.Command, []string) error {
		return agent.Run(cmd.Context(), agent.Options{
			Load:     load,
			Path:     *path,
			Log:      cmd.ErrOrStderr(),
			QueryLog: cmd.OutOrStdout(),
			Version:  version,
		})
	}
	return cmd
}

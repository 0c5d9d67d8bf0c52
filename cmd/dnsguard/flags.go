//go:build linux

package main

import (
	"context"
	"flag"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/dnsguard/dnsguard/internal/config"
)

// configFlags defines --config and a flag for every configuration key, and returns a function
// that loads them. Only "run" lists all keys in its help; elsewhere they would bury the
// command's own flags.
func configFlags(cmd *cobra.Command) (load func() (*config.Config, error), path *string) {
	cmd.Flags().SortFlags = false
	path = cmd.Flags().String("config", "", "configuration `file` (YAML); without one, Kubernetes is not used and\n"+
		"queries are forwarded to the nameservers of /etc/resolv.conf")

	keys := flag.NewFlagSet("", flag.ContinueOnError)
	given := config.RegisterFlags(keys)
	keys.VisitAll(func(key *flag.Flag) {
		f := pflag.PFlagFromGoFlag(key)
		f.Hidden = cmd.Name() != "run" && key.Name != "control"
		f.Usage = strings.ReplaceAll(f.Usage, "`", "") // pflag takes a word in backquotes for the value's name

		// The default gets a line of its own. pflag would append it to the allowed values.
		f.DefValue = ""
		if key.DefValue != "" {
			f.Usage += "\nDefault: " + key.DefValue
		}
		cmd.Flags().AddFlag(f)
	})
	return func() (*config.Config, error) { return config.Load(*path, given) }, path
}

// action is the body of a command that needs the configuration.
type action func(ctx context.Context, cfg *config.Config, args []string) error

// withConfig adds the configuration flags to cmd, and makes run its body.
func withConfig(cmd *cobra.Command, run action) *cobra.Command {
	load, _ := configFlags(cmd)
	cmd.RunE = func(_ *cobra.Command, args []string) error {
		cfg, err := load()
		if err != nil {
			return err
		}
		return run(cmd.Context(), cfg, args)
	}
	return cmd
}

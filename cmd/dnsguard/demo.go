package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"text/tabwriter"

	"github.com/dnsguard/dnsguard/e2e/testbed"
)

func demoCommand() command {
	return command{
		name:    "demo",
		summary: "play an incident in a network-namespace laboratory on this machine (root)",
		example: "dnsguard demo --scenario incident",
		setup: func(fs *flag.FlagSet) action {
			scenario := fs.String("scenario", "incident", "which scenario to play")
			list := fs.Bool("list", false, "list the scenarios")
			return func(ctx context.Context, c *cli, _ []string) error {
				if *list {
					w := tabwriter.NewWriter(c.out, 0, 0, 3, ' ', 0)
					for _, s := range testbed.Scenarios() {
						fmt.Fprintf(w, "%s\t%s\n", s.Name, s.Summary)
					}
					_ = w.Flush()
					return nil
				}
				exe, err := os.Executable()
				if err != nil {
					return fmt.Errorf("find the dnsguard program: %w", err)
				}
				err = testbed.RunDemo(ctx, c.out, exe, *scenario)
				switch {
				case errors.Is(err, testbed.ErrUnknownScenario):
					return usageError(err.Error() + "; dnsguard demo --list shows them")
				case errors.Is(err, context.Canceled):
					return errSaid
				}
				return err
			}
		},
	}
}

package main

import (
	"context"
	"flag"
	"fmt"
	"time"

	"github.com/dnsguard/dnsguard/internal/admin"
	"github.com/dnsguard/dnsguard/internal/config"
)

func healthCommand() command {
	return command{
		name:    "health",
		summary: "ask the running daemon whether it works: exit 0, or 1 with the reasons",
		example: "dnsguard health --ready",
		setup: func(fs *flag.FlagSet) action {
			ready := fs.Bool("ready", false, "whether it is ready, not only alive")
			timeout := fs.Duration("timeout", time.Second, "how long it may take to answer")
			return withConfig(fs, func(ctx context.Context, c *cli, cfg *config.Config, _ []string) error {
				page := "/healthz"
				if *ready {
					page = "/readyz"
				}
				ctx, cancel := context.WithTimeout(ctx, *timeout)
				defer cancel()
				body, err := admin.Get(ctx, cfg.Control, page)
				if err != nil {
					return err
				}
				fmt.Fprintln(c.out, body)
				return nil
			})
		},
	}
}

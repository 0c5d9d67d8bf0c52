package main

import (
	"context"
	"flag"
	"fmt"
	"io"
	"slices"
	"text/tabwriter"
	"time"

	"github.com/dnsguard/dnsguard/internal/admin"
	"github.com/dnsguard/dnsguard/internal/config"
)

// flowsTimeout bounds the reading of the kernel's table.
const flowsTimeout = 15 * time.Second

func flowsCommand() command {
	return command{
		name:    "flows",
		summary: "list this node's DNS flows with the guard's verdict and its reason, as the running daemon sees them",
		example: "dnsguard flows --stale",
		setup: func(fs *flag.FlagSet) action {
			stale := fs.Bool("stale", false, "only those that the guard deletes")
			format := outputFlag(fs)
			return withConfig(fs, func(ctx context.Context, c *cli, cfg *config.Config, _ []string) error {
				ctx, cancel := context.WithTimeout(ctx, flowsTimeout)
				defer cancel()
				flows := []admin.Flow{}
				if err := admin.GetJSON(ctx, cfg.Control, "/flows", &flows); err != nil {
					return err
				}
				if *stale {
					flows = slices.DeleteFunc(flows, func(f admin.Flow) bool { return f.Verdict != "stale" })
				}
				if *format == "json" {
					return c.json(flows)
				}
				writeFlows(c.out, flows)
				return nil
			})
		},
	}
}

func writeFlows(out io.Writer, flows []admin.Flow) {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "CLIENT\tFRONTEND\tENDPOINT\tSERVICE\tVERDICT\tREASON\tEXPIRES")
	for _, f := range flows {
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\t%d s\n", f.Client, f.Frontend, f.Endpoint, f.Service, f.Verdict, f.Reason, f.Expires)
	}
	_ = w.Flush()
}

//go:build linux

package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net/url"
	"slices"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"github.com/dnsguard/dnsguard/internal/admin"
	"github.com/dnsguard/dnsguard/internal/admin/inspect"
	"github.com/dnsguard/dnsguard/internal/cli"
	"github.com/dnsguard/dnsguard/internal/config"
)

// flowsTimeout bounds a dump of the conntrack table.
const flowsTimeout = 15 * time.Second

func flowsCommand() *cobra.Command {
	cmd, flags := cli.FlowsCommand()
	cmd.Example = "  dnsguard flows --stale\n  dnsguard flows --pod shop/cart-0"
	output := cli.OutputFlag(cmd)
	return withPod(cmd, func(ctx context.Context, cfg *config.Config, _ []string) error {
		ctx, cancel := context.WithTimeout(ctx, flowsTimeout)
		defer cancel()
		var flows []inspect.Flow
		if err := admin.GetJSON(ctx, cfg.Control, "/flows?client="+url.QueryEscape(flags.Client), &flows); err != nil {
			return err
		}
		if flags.Stale {
			flows = slices.DeleteFunc(flows, func(f inspect.Flow) bool { return f.Verdict != "stale" })
		}
		return output.Print(cmd, flows, func(w io.Writer) { writeFlows(w, flows) })
	})
}

func writeFlows(out io.Writer, flows []inspect.Flow) {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "POD\tCLIENT\tFRONTEND\tENDPOINT\tDNS POD\tSERVICE\tVERDICT\tREASON\tEXPIRES")
	for _, f := range flows {
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\t%d s\n",
			cmp.Or(f.Pod, "-"), f.Client, f.Frontend, f.Endpoint, cmp.Or(f.EndpointPod, "-"),
			f.Service, f.Verdict, f.Reason, f.Expires)
	}
	_ = w.Flush()
}

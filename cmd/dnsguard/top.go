package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/dnsguard/dnsguard/internal/admin"
	"github.com/dnsguard/dnsguard/internal/cli"
	"github.com/dnsguard/dnsguard/internal/config"
	"github.com/dnsguard/dnsguard/internal/status"
)

func topCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "top",
		Short: "List workloads by failures and queries",
		Long: `List the last minute's DNS traffic by workload, those with the most failures first.
WASTED is the share of queries that got NXDOMAIN for a name in a search domain.
ERRORS are rcodes such as SERVFAIL. P50 and P99 are upper bounds of the latency.`,
		Example: "  dnsguard top --all",
		Args:    cobra.NoArgs,
	}
	all := cmd.Flags().Bool("all", false, "sum over every node of the cluster")
	output, kubeconfig := cli.OutputFlag(cmd), kubeconfigFlag(cmd)
	return withConfig(cmd, func(ctx context.Context, cfg *config.Config, _ []string) (err error) {
		var rows []status.Workload
		if *all {
			rows, err = clusterWorkloads(ctx, *kubeconfig)
		} else {
			ctx, cancel := context.WithTimeout(ctx, requestTimeout)
			defer cancel()
			err = admin.GetJSON(ctx, cfg.Control, "/top", &rows)
		}
		if err != nil && len(rows) == 0 {
			return err
		}
		return errors.Join(err, output.Print(cmd, rows, func(w io.Writer) {
			if len(rows) == 0 {
				fmt.Fprintln(w, "No queries were observed in the last minute.")
			}
			status.WriteWorkloads(w, rows)
		}))
	})
}

// clusterWorkloads merges the workloads of all nodes that respond. The error names the others.
func clusterWorkloads(ctx context.Context, kubeconfig string) ([]status.Workload, error) {
	outputs, err := execAll(ctx, kubeconfig, "top", "-o", "json")
	errs := []error{err}
	var all []status.Workload
	for _, o := range outputs {
		var rows []status.Workload
		if err := cmp.Or(o.Err, json.Unmarshal(o.Stdout, &rows)); err != nil {
			errs = append(errs, fmt.Errorf("%w on node %s: %w", admin.ErrNoDaemon, o.Node, err))
		}
		all = append(all, rows...)
	}
	return status.Rank(all), errors.Join(errs...)
}

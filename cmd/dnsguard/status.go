package main

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"github.com/dnsguard/dnsguard/internal/admin"
	"github.com/dnsguard/dnsguard/internal/cli"
	"github.com/dnsguard/dnsguard/internal/config"
	"github.com/dnsguard/dnsguard/internal/finding"
	"github.com/dnsguard/dnsguard/internal/status"
)

func statusCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "status",
		Short: "Diagnose DNS on a node",
		Long: `Diagnose DNS on a node: which workloads are affected, why, and what to do.
Exits 1 if DNS is degraded or down, and 3 if a daemon could not be queried.`,
		Example: "  dnsguard status --all\n  dnsguard status --pod shop/cart-0",
		Args:    cobra.NoArgs,
	}
	all := cmd.Flags().Bool("all", false, "every node of the cluster, worst first")
	output, kubeconfig := cli.OutputFlag(cmd), kubeconfigFlag(cmd)
	return withPod(cmd, kubeconfig, func(ctx context.Context, cfg *config.Config, _ []string) error {
		if *all {
			return statusAll(ctx, cmd, *kubeconfig, output)
		}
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

// statusAll prints the diagnosis of every node, worst first.
func statusAll(ctx context.Context, cmd *cobra.Command, kubeconfig string, output *cli.Format) error {
	outputs, err := execAll(ctx, kubeconfig, "status", "-o", "json")
	if err != nil {
		return err
	}
	nodes, failing, unreachable := make([]status.Status, len(outputs)), 0, 0
	for i, o := range outputs {
		s := &nodes[i]
		if err := json.Unmarshal(o.Stdout, s); err != nil { // o.Err alone may just be exit code 1
			text := fmt.Sprintf("dnsguard did not respond (%v): see kubectl -n %s logs %s", cmp.Or(o.Err, err), o.Pod.Namespace, o.Pod.Name)
			*s = status.Status{Severity: finding.Notice, Diagnosis: text}
			unreachable++
		}
		s.Node = o.Node
		if s.Severity >= finding.Degraded {
			failing++
		}
	}
	slices.SortFunc(nodes, func(a, b status.Status) int {
		return cmp.Or(cmp.Compare(b.Severity, a.Severity), cmp.Compare(a.Node, b.Node))
	})
	err = output.Print(cmd, nodes, func(out io.Writer) {
		fmt.Fprintf(out, "DNS has problems on %d of %d nodes.", failing, len(nodes))
		if unreachable > 0 {
			fmt.Fprintf(out, " %d did not respond.", unreachable)
		}
		w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
		fmt.Fprintln(w, "\n\nNODE\tDIAGNOSIS")
		for i := range nodes {
			fmt.Fprintf(w, "%s\t%s\n", nodes[i].Node, nodes[i].Diagnosis)
		}
		_ = w.Flush()
	})
	switch {
	case failing > 0:
		return cli.ExitError(cli.ExitFailure)
	case unreachable > 0:
		return cli.ExitError(cli.ExitNoDaemon)
	}
	return err
}

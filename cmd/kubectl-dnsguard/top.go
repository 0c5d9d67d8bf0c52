package main

import (
	"context"
	"strconv"
	"sync"

	"github.com/spf13/cobra"

	"github.com/dnsguard/dnsguard/cmd/kubectl-dnsguard/internal/remote"
	"github.com/dnsguard/dnsguard/internal/admin/status"
	"github.com/dnsguard/dnsguard/internal/cli"
)

func topCommand(cluster *remote.Flags) *cobra.Command {
	cmd := cli.TopCommand()
	cmd.Example = `  kubectl dnsguard top --all
  kubectl dnsguard top --all --client-namespace shop --limit 5
  kubectl dnsguard top --node worker-1`
	target := targetFlags(cmd, cluster).withAll("sum over every node")
	output := cli.OutputFlag(cmd)
	// These flags are not forwarded with --all: a workload's rank depends on the sum over all
	// nodes.
	selection := cli.SelectionFlags(cmd)

	return target.withBody(func(ctx context.Context, s *session, _ []string) error {
		if !s.all {
			return s.forward(ctx, append(selectionArgs(selection), "--output="+output.String())...)
		}

		var sum workloads
		errs, err := s.queryAll(func(_ int, d remote.Daemon) error {
			var rows []status.Workload
			if err := s.queryJSON(ctx, d, &rows); err != nil {
				return err
			}
			sum.add(rows)
			return nil
		})
		if err != nil {
			return err
		}

		succeeded, err := s.reportErrors(errs)
		if succeeded > 0 {
			if err := selection.Print(cmd, output, status.Rank(sum.rows)); err != nil {
				return err
			}
		}
		return err
	})
}

// selectionArgs returns the flags that were given, for the top command on a node.
func selectionArgs(s *cli.Selection) (args []string) {
	if s.Limit > 0 {
		args = append(args, "--limit="+strconv.Itoa(s.Limit))
	}
	if s.Namespace != "" {
		args = append(args, "--client-namespace="+s.Namespace)
	}
	return args
}

// workloads collects the rows of many nodes.
type workloads struct {
	mu     sync.Mutex
	rows   []status.Workload
	merged int // len(rows) after the last merge
}

// add merges whenever the rows have doubled, so memory depends on the number of workloads and not
// on the number of nodes.
func (w *workloads) add(rows []status.Workload) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.rows = append(w.rows, rows...)
	if len(w.rows) > 2*w.merged {
		w.rows = status.Rank(w.rows)
		w.merged = len(w.rows)
	}
}

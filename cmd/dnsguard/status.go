package main

import (
	"cmp"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"slices"
	"text/tabwriter"
	"time"

	"github.com/dnsguard/dnsguard/internal/admin"
	"github.com/dnsguard/dnsguard/internal/config"
	"github.com/dnsguard/dnsguard/internal/kube"
	"github.com/dnsguard/dnsguard/internal/status"
)

const (
	// statusTimeout is more than the daemon takes to ask the DNS pods.
	statusTimeout = 5 * time.Second
	// podLabel is what the pods of deploy/daemonset.yaml and of the chart have.
	podLabel = "app.kubernetes.io/name=dnsguard"
)

func statusCommand() command {
	return command{
		name:    "status",
		summary: "say whether DNS on this node is fine, and if not, whose fault it is and what to do: exit 1 then",
		example: "dnsguard status --all",
		setup: func(fs *flag.FlagSet) action {
			all := fs.Bool("all", false, "every node of the cluster, worst first; takes a kubeconfig")
			kubeconfig := fs.String("kubeconfig", "", "for --all; without one it is found as kubectl finds it")
			format := outputFlag(fs)
			return withConfig(fs, func(ctx context.Context, c *cli, cfg *config.Config, _ []string) error {
				if *all {
					return statusAll(ctx, c, *kubeconfig, *format)
				}
				ctx, cancel := context.WithTimeout(ctx, statusTimeout)
				defer cancel()
				s := new(status.Status)
				if err := admin.GetJSON(ctx, cfg.Control, "/statusz", s); err != nil {
					return err
				}
				if *format == "text" {
					s.WriteText(c.out)
				} else if err := c.json(s); err != nil {
					return err
				}
				return trouble(s)
			})
		},
	}
}

// trouble returns an error if clients suffer.
func trouble(s *status.Status) error {
	if s.Severity >= status.Trouble {
		return errSaid
	}
	return nil
}

// statusAll has each node's daemon say how it is, by the API server.
func statusAll(ctx context.Context, c *cli, kubeconfig, format string) error {
	outputs, err := kube.ExecAll(ctx, kubeconfig, podLabel, "dnsguard", "status", "-o", "json")
	if err != nil {
		return err
	}
	if len(outputs) == 0 {
		return fmt.Errorf("the cluster has no pod with the label %s", podLabel)
	}
	nodes, bad, silent := make([]status.Status, len(outputs)), 0, 0
	for i, o := range outputs {
		s := &nodes[i]
		if err := json.Unmarshal(o.Stdout, s); err != nil { // else its exit code does not matter
			text := fmt.Sprintf("dnsguard does not tell (%v): see kubectl -n %s logs %s", cmp.Or(o.Err, err), o.Pod.Namespace, o.Pod.Name)
			*s = status.Status{Severity: status.Notice, Judgement: text}
			silent++
		}
		s.Node = o.Node
		if trouble(s) != nil {
			bad++
		}
	}
	slices.SortFunc(nodes, func(a, b status.Status) int {
		return cmp.Or(cmp.Compare(b.Severity, a.Severity), cmp.Compare(a.Node, b.Node))
	})
	err = trouble(&nodes[0])
	if silent == len(nodes) {
		err = errSaid
	}
	if format == "json" {
		return cmp.Or(c.json(nodes), err)
	}
	fmt.Fprintf(c.out, "DNS has trouble on %d of %d nodes.", bad, len(nodes))
	if silent > 0 {
		fmt.Fprintf(c.out, " %d did not tell.", silent)
	}
	fmt.Fprint(c.out, "\n\n")
	w := tabwriter.NewWriter(c.out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "NODE\tJUDGEMENT")
	for _, n := range nodes {
		fmt.Fprintf(w, "%s\t%s\n", n.Node, n.Judgement)
	}
	_ = w.Flush()
	return err
}

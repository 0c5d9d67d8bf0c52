package main

import (
	"context"
	"fmt"
	"net/http"
	"net/url"

	"github.com/spf13/cobra"

	"github.com/dnsguard/dnsguard/internal/admin"
	"github.com/dnsguard/dnsguard/internal/cli"
	"github.com/dnsguard/dnsguard/internal/config"
	"github.com/dnsguard/dnsguard/internal/dnswire"
)

func flushCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "flush [NAME]",
		Short: "Remove names from the cache",
		Long: `Remove NAME, all names under it and their aliases from the cache, in the daemon
and in the kernel. NAME must be fully qualified. Without it, the whole cache is flushed.
Flushed names can no longer be served stale, so avoid this during a CoreDNS outage.`,
		Example: "  dnsguard flush example.com --all\n  dnsguard flush shop.svc.cluster.local",
		Args: cobra.MatchAll(cobra.MaximumNArgs(1), func(_ *cobra.Command, args []string) error {
			if len(args) == 0 {
				return nil
			}
			// An unset shell variable must not flush everything.
			if _, err := dnswire.ParseName(args[0]); err != nil || args[0] == "" {
				return fmt.Errorf("%q is not a domain name", args[0])
			}
			return nil
		}),
	}
	all := cmd.Flags().Bool("all", false, "on every node of the cluster")
	kubeconfig := kubeconfigFlag(cmd)
	return withConfig(cmd, func(ctx context.Context, cfg *config.Config, args []string) error {
		name := "."
		if len(args) > 0 {
			name = args[0]
		}
		if *all {
			return flushAll(ctx, cmd, *kubeconfig, name)
		}
		ctx, cancel := context.WithTimeout(ctx, requestTimeout)
		defer cancel()
		result, err := admin.Call(ctx, http.MethodPost, cfg.Control, "/flush?name="+url.QueryEscape(name))
		if err != nil {
			return err
		}
		fmt.Fprintln(cmd.OutOrStdout(), result)
		return nil
	})
}

// flushAll flushes name on every node, and lists the nodes where that failed.
func flushAll(ctx context.Context, cmd *cobra.Command, kubeconfig, name string) error {
	outputs, err := execAll(ctx, kubeconfig, "flush", "--", name)
	if err != nil {
		return fmt.Errorf("%w; omit --all to flush only this node", err)
	}
	flushed := len(outputs)
	for _, o := range outputs {
		if o.Err != nil {
			fmt.Fprintf(cmd.ErrOrStderr(), "node %s (pod %s): %v\n", o.Node, o.Pod, o.Err)
			flushed--
		}
	}
	fmt.Fprintf(cmd.OutOrStdout(), "flushed %q on %d of %d nodes\n", name, flushed, len(outputs))
	if flushed < len(outputs) {
		return cli.ExitError(cli.ExitNoDaemon)
	}
	return nil
}

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/dnsguard/dnsguard/internal/admin"
	"github.com/dnsguard/dnsguard/internal/cli"
	"github.com/dnsguard/dnsguard/internal/config"
	"github.com/dnsguard/dnsguard/internal/status"
)

// logTimeout ends a forgotten log: a process started by kubectl exec can outlive kubectl.
const logTimeout = 15 * time.Minute

func logCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:     "log",
		Short:   "Stream the node's DNS responses",
		Example: "  dnsguard log --client shop/cart --failed\n  dnsguard log --pod shop/cart-0",
		Args:    cobra.NoArgs,
	}
	client := cmd.Flags().String("client", "", "only this client: an address, or part of a pod's NAMESPACE/NAME")
	name := cmd.Flags().String("name", "", "only names that contain this text")
	failed := cmd.Flags().Bool("failed", false, "only responses other than NOERROR and NXDOMAIN")
	output := cli.OutputFlag(cmd)
	return withPod(cmd, kubeconfigFlag(cmd), func(ctx context.Context, cfg *config.Config, _ []string) error {
		ctx, cancel := context.WithTimeout(ctx, logTimeout)
		defer cancel()
		q := url.Values{"client": {*client}, "name": {*name}, "failed": {strconv.FormatBool(*failed)}}
		stream, err := admin.Open(ctx, http.MethodGet, cfg.Control, "/log?"+q.Encode())
		if err != nil {
			return err
		}
		defer func() { _ = stream.Close() }()
		return copyLog(ctx, cmd, json.NewDecoder(stream), *output)
	})
}

func copyLog(ctx context.Context, cmd *cobra.Command, in *json.Decoder, output cli.Format) error {
	for {
		var l status.Lookup
		err := in.Decode(&l)
		switch {
		case errors.Is(ctx.Err(), context.DeadlineExceeded):
			return fmt.Errorf("stopped after %v to save CPU; run it again to continue", logTimeout)
		case ctx.Err() != nil:
			return nil
		case err != nil:
			return fmt.Errorf("lost the connection to the daemon: %w", err)
		case l.Missed > 0:
			cmd.PrintErrf("%d responses skipped: the query rate is too high\n", l.Missed)
		}
		if output == cli.Text {
			fmt.Fprintln(cmd.OutOrStdout(), l)
		} else if err := json.NewEncoder(cmd.OutOrStdout()).Encode(l); err != nil {
			return err
		}
	}
}

//go:build linux

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/dnsguard/dnsguard/internal/admin"
	"github.com/dnsguard/dnsguard/internal/admin/status"
	"github.com/dnsguard/dnsguard/internal/cli"
	"github.com/dnsguard/dnsguard/internal/config"
)

// logTimeout ends a forgotten log: a process started by kubectl exec can outlive kubectl.
const logTimeout = 15 * time.Minute

func logCommand() *cobra.Command {
	cmd, flags := cli.LogCommand()
	cmd.Example = "  dnsguard log --client shop/cart --failed\n  dnsguard log --pod shop/cart-0"
	// Container runtimes do not signal an exec'd process when its client disconnects.
	watchStdin := cmd.Flags().Bool("watch-stdin", false, "exit when standard input is closed")
	cmd.Flag("watch-stdin").Hidden = true // for the plugin
	output := cli.OutputFlag(cmd)
	return withPod(cmd, func(ctx context.Context, cfg *config.Config, _ []string) error {
		ctx, cancel := context.WithTimeout(ctx, logTimeout)
		defer cancel()
		if *watchStdin {
			go func() {
				_, _ = io.Copy(io.Discard, cmd.InOrStdin()) // an error also means that the client is gone
				cancel()
			}()
		}
		q := url.Values{"client": {flags.Client}, "name": {flags.Name}, "failed": {strconv.FormatBool(flags.Failed)}}
		stream, err := admin.Open(ctx, http.MethodGet, cfg.Control, "/log?"+q.Encode())
		if err != nil {
			return err
		}
		defer func() { _ = stream.Body.Close() }()
		return copyLog(ctx, cmd, json.NewDecoder(stream.Body), *output)
	})
}

// copyLog prints the daemon's stream of lookups until ctx ends.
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
			cmd.PrintErrln(cli.Skipped(l.Missed))
		}
		if output == cli.Text {
			fmt.Fprintln(cmd.OutOrStdout(), l)
		} else if err := json.NewEncoder(cmd.OutOrStdout()).Encode(l); err != nil {
			return err
		}
	}
}

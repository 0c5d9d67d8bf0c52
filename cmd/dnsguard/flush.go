//go:build linux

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
)

func flushCommand() *cobra.Command {
	cmd := cli.FlushCommand()
	cmd.Example = "  dnsguard flush shop.svc.cluster.local"
	return withConfig(cmd, func(ctx context.Context, cfg *config.Config, args []string) error {
		ctx, cancel := context.WithTimeout(ctx, requestTimeout)
		defer cancel()
		path := "/flush?name=" + url.QueryEscape(cli.FlushZone(args))
		result, err := admin.Call(ctx, http.MethodPost, cfg.Control, path)
		if err != nil {
			return err
		}
		fmt.Fprintln(cmd.OutOrStdout(), result)
		return nil
	})
}

//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/spf13/cobra"

	"github.com/dnsguard/dnsguard/internal/admin"
	"github.com/dnsguard/dnsguard/internal/cli"
	"github.com/dnsguard/dnsguard/internal/config"
)

// requestTimeout bounds a request to the daemon. It is shorter than the plugin's timeout, so that
// a hung daemon is not reported as an unreachable node.
const requestTimeout = 8 * time.Second

// withPod is [withConfig] for a command that also takes --pod, which must name a pod on this node.
// The flag sets --client, if cmd has it.
func withPod(cmd *cobra.Command, run action) *cobra.Command {
	pod := cli.PodFlag(cmd, "the pod `NAMESPACE/NAME`, which must be on this node")
	return withConfig(cmd, func(ctx context.Context, cfg *config.Config, args []string) error {
		if pod.Name != "" {
			if err := checkLocal(ctx, cfg.Control, *pod, cmd.Name()); err != nil {
				return err
			}
			_ = cmd.Flags().Set("client", pod.String()) // not every command has the flag
		}
		return run(ctx, cfg, args)
	})
}

// checkLocal returns an error unless the daemon behind the control socket knows the pod.
func checkLocal(ctx context.Context, control string, pod cli.Pod, command string) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	_, err := admin.Get(ctx, control, "/pods/"+pod.String())
	if response, ok := errors.AsType[*admin.StatusError](err); ok && response.Status == http.StatusNotFound {
		return cli.WithCode(cli.ExitNoDaemon, fmt.Errorf("pod %v is not on this node, or uses the host network: "+
			"use kubectl dnsguard %s --pod %v", pod, command, pod))
	}
	return err
}

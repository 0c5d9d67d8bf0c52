package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/dnsguard/dnsguard/internal/admin"
	"github.com/dnsguard/dnsguard/internal/cli"
	"github.com/dnsguard/dnsguard/internal/config"
	"github.com/dnsguard/dnsguard/internal/kube"
)

const (
	// daemonSelector selects the pods of deploy/daemonset.yaml and of the Helm chart.
	daemonSelector = "app.kubernetes.io/name=dnsguard"
	// requestTimeout bounds a request to the local daemon. It is shorter than the timeout of
	// kube.ExecAll, so that a hung daemon is reported as such.
	requestTimeout = 8 * time.Second
)

func kubeconfigFlag(cmd *cobra.Command) *string {
	return cmd.Flags().String("kubeconfig", "", "kubeconfig `file` (default: as for kubectl)")
}

// execAll runs dnsguard with args in the daemon's pod on every node.
func execAll(ctx context.Context, kubeconfig string, args ...string) ([]kube.Output, error) {
	outputs, err := kube.ExecAll(ctx, kubeconfig, daemonSelector, append([]string{"dnsguard"}, args...)...)
	if err == nil && len(outputs) == 0 {
		err = fmt.Errorf("no pod has the label %s", daemonSelector)
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %w", admin.ErrNoDaemon, err)
	}
	return outputs, nil
}

// withPod is [withConfig] for a command that also takes --pod. The flag sets --client, if cmd has
// it, and runs the command on the pod's node unless that is this one.
func withPod(cmd *cobra.Command, kubeconfig *string, run action) *cobra.Command {
	var pod kube.Name
	cmd.Flags().Func("pod", "query the daemon on the node of the pod `NAMESPACE/NAME`", func(s string) error {
		if pod.Namespace, pod.Name, _ = strings.Cut(s, "/"); pod.Namespace == "" || pod.Name == "" {
			return errors.New("must be NAMESPACE/NAME")
		}
		return nil
	})
	for _, other := range []string{"all", "client", "namespace"} {
		if cmd.Flag(other) != nil {
			cmd.MarkFlagsMutuallyExclusive("pod", other)
		}
	}
	setClient := func(client string) { _ = cmd.Flags().Set("client", client) } // not every command has the flag
	return withConfig(cmd, func(ctx context.Context, cfg *config.Config, args []string) error {
		if pod.Name == "" {
			return run(ctx, cfg, args)
		}
		if *kubeconfig == "" && isLocal(ctx, cfg.Control, pod) {
			setClient(pod.String())
			return run(ctx, cfg, args)
		}
		err := kube.ExecOnNodeOf(ctx, *kubeconfig, daemonSelector, pod, cmd.OutOrStdout(), cmd.ErrOrStderr(), func(client string) []string {
			setClient(client)
			return remoteArgs(cmd, args)
		})
		if exit, ok := errors.AsType[kube.ExitError](err); ok {
			return cli.ExitError(exit.Code)
		}
		if err == nil || errors.Is(err, context.Canceled) {
			return nil
		}
		return fmt.Errorf("%w: %w", admin.ErrNoDaemon, err)
	})
}

// isLocal reports whether a daemon runs on this host and has the pod on its node.
func isLocal(ctx context.Context, control string, pod kube.Name) bool {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	_, err := admin.Get(ctx, control, "/pods/"+pod.String())
	return err == nil
}

// remoteArgs rebuilds the command line for another node.
func remoteArgs(cmd *cobra.Command, args []string) []string {
	line := []string{"dnsguard", cmd.Name()}
	cmd.Flags().Visit(func(f *pflag.Flag) {
		// --pod and the configuration keys have no string value.
		if value := f.Value.String(); value != "" && f.Name != "kubeconfig" && f.Name != "config" {
			line = append(line, "--"+f.Name+"="+value)
		}
	})
	return append(append(line, "--"), args...)
}

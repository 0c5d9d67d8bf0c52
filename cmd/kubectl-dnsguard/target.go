package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/dnsguard/dnsguard/cmd/kubectl-dnsguard/internal/remote"
	"github.com/dnsguard/dnsguard/internal/cli"
)

// target is the flags that select nodes.
type target struct {
	cmd     *cobra.Command
	cluster *remote.Flags
	shared  []*pflag.Flag // the flags that dnsguard has too

	pod  *cli.Pod
	node string
	all  bool
}

// targetFlags defines --pod and --node. The flags that cmd has by then are forwarded to dnsguard.
func targetFlags(cmd *cobra.Command, cluster *remote.Flags) *target {
	t := &target{cmd: cmd, cluster: cluster}
	cmd.Flags().String("control", "", "the `path` of the daemon's control socket, if its configuration changes it")
	cmd.Flags().VisitAll(func(f *pflag.Flag) { t.shared = append(t.shared, f) })

	usage := "the node of the pod `NAMESPACE/NAME`"
	if cmd.Flag("client") != nil {
		usage = "the pod `NAMESPACE/NAME`, on its node"
	}
	t.pod = cli.PodFlag(cmd, usage)
	cmd.Flags().StringVar(&t.node, "node", "", "the node `NAME`")
	cmd.MarkFlagsMutuallyExclusive("pod", "node")
	return t
}

// withAll also defines --all.
func (t *target) withAll(usage string) *target {
	t.cmd.Flags().BoolVar(&t.all, "all", false, usage)
	t.cmd.MarkFlagsMutuallyExclusive("pod", "node", "all")
	return t
}

// withBody returns the command, which will call body with the selected daemons.
func (t *target) withBody(body func(ctx context.Context, s *session, args []string) error) *cobra.Command {
	t.cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if t.pod.Name == "" && t.node == "" && !t.all {
			choices := "--pod NAMESPACE/NAME or --node NAME"
			if cmd.Flag("all") != nil {
				choices = "--all, " + choices
			}
			return cli.WithCode(cli.ExitUsage, errors.New("select where to run this, with "+choices))
		}

		s, err := t.connect(cmd.Context())
		if err != nil {
			return cli.WithCode(cli.ExitNoDaemon, err)
		}
		s.checkReleases()
		s.checkVersions(cmd.Context())
		return body(cmd.Context(), s, args)
	}
	return t.cmd
}

// connect finds the selected daemons, and builds the command line to run on them.
func (t *target) connect(ctx context.Context) (*session, error) {
	client, err := t.cluster.Connect()
	if err != nil {
		return nil, err
	}
	s := &session{
		cmd:      t.cmd,
		client:   client,
		all:      t.all,
		command:  []string{t.cmd.Name()},
		terminal: terminalOf(t.cmd.ErrOrStderr()),
	}

	node := t.node
	if t.pod.Name != "" {
		node, err = t.selectPod(ctx, s)
		if err != nil {
			return nil, err
		}
	}

	// Defaults are left out, since a daemon of another version may not know the flag.
	for _, f := range t.shared {
		if f.Changed {
			s.command = append(s.command, fmt.Sprintf("--%s=%s", f.Name, f.Value))
		}
	}
	s.daemons, err = client.Daemons(ctx, node)
	return s, err
}

// selectPod returns the node of --pod. If the command has --client, it sets that flag to the pod.
func (t *target) selectPod(ctx context.Context, s *session) (node string, err error) {
	node, client, err := s.client.Locate(ctx, t.pod.Namespace, t.pod.Name)
	if err != nil {
		return "", err
	}
	_ = t.cmd.Flags().Set("client", client) // not every command has the flag
	if t.cmd.Flag("client") != nil && client != t.pod.String() {
		s.warn("warning: pod %s uses the host network, so dnsguard cannot tell it from the other clients at %s",
			t.pod, client)
	}
	return node, nil
}

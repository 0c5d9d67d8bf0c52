package cli

import (
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/dnsguard/dnsguard/internal/dnswire"
)

// Pod is the value of --pod. It is zero if the flag is not given.
type Pod struct{ Namespace, Name string }

func (p Pod) String() string { return p.Namespace + "/" + p.Name }

// PodFlag defines --pod.
func PodFlag(cmd *cobra.Command, usage string) *Pod {
	p := new(Pod)
	cmd.Flags().Func("pod", usage, func(s string) error {
		namespace, name, _ := strings.Cut(s, "/")
		if namespace == "" || name == "" || strings.Contains(name, "/") {
			return errors.New("must be NAMESPACE/NAME")
		}
		*p = Pod{Namespace: namespace, Name: name}
		return nil
	})
	if cmd.Flag("client") != nil {
		cmd.MarkFlagsMutuallyExclusive("pod", "client")
	}
	return p
}

// StatusCommand returns the status command, without a body.
func StatusCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "status",
		Short: "Diagnose DNS",
		Long: `Diagnose DNS: which workloads are affected, why, and what to do.
Exits 1 if DNS is degraded or down, and 3 if a daemon could not be queried.`,
		Args: cobra.NoArgs,
	}
}

// LogFlags are the filters of the log command.
type LogFlags struct {
	Client, Name string
	Failed       bool
}

// LogCommand returns the log command, without a body.
func LogCommand() (*cobra.Command, *LogFlags) {
	cmd := &cobra.Command{
		Use:   "log",
		Short: "Stream DNS responses",
		Args:  cobra.NoArgs,
	}
	f := new(LogFlags)
	cmd.Flags().StringVar(&f.Client, "client", "", "only this client: an address, or part of a pod's NAMESPACE/NAME")
	cmd.Flags().StringVar(&f.Name, "name", "", "only names that contain this text")
	cmd.Flags().BoolVar(&f.Failed, "failed", false, "only responses other than NOERROR and NXDOMAIN")
	return cmd, f
}

// Skipped describes a gap of n responses in the output of the log command.
func Skipped(n uint64) string {
	return fmt.Sprintf("%d responses skipped: the query rate is too high", n)
}

// ExplainFlags are the flags of the explain command.
type ExplainFlags struct{ Type, Client string }

// ExplainCommand returns the explain command, without a body.
func ExplainCommand() (*cobra.Command, *ExplainFlags) {
	cmd := &cobra.Command{
		Use:   "explain NAME",
		Short: "Trace a lookup through a client's search list",
		Args:  cobra.ExactArgs(1),
	}
	f := new(ExplainFlags)
	cmd.Flags().StringVar(&f.Type, "type", "A", "record type")
	cmd.Flags().StringVar(&f.Client, "client", "",
		"use the search list of this pod on the node: an address or NAMESPACE/NAME")
	return cmd, f
}

// FlowsFlags are the filters of the flows command.
type FlowsFlags struct {
	Client string
	Stale  bool
}

// FlowsCommand returns the flows command, without a body.
func FlowsCommand() (*cobra.Command, *FlowsFlags) {
	cmd := &cobra.Command{
		Use:   "flows",
		Short: "List DNS conntrack entries with the guard's verdict",
		Args:  cobra.NoArgs,
	}
	f := new(FlowsFlags)
	cmd.Flags().BoolVar(&f.Stale, "stale", false, "only entries that the guard would delete")
	cmd.Flags().StringVar(&f.Client, "client", "", "only entries of this pod on the node: an address or NAMESPACE/NAME")
	return cmd, f
}

// FlushCommand returns the flush command, without a body.
func FlushCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "flush [NAME]",
		Short: "Remove names from the cache",
		Long: `Remove NAME, all names under it and their aliases from the cache, in the daemon
and in the kernel. NAME must be fully qualified. Without it, the whole cache is flushed.
Flushed names can no longer be served stale, so avoid this during a CoreDNS outage.
Without fallthrough, CoreDNS returns SERVFAIL for a name that was removed from its hosts
plugin, so the name resolves as a stale answer until it is flushed.`,
		Args: cobra.MatchAll(cobra.MaximumNArgs(1), func(_ *cobra.Command, args []string) error {
			// An unset shell variable must not flush everything.
			name := FlushZone(args)
			if _, err := dnswire.ParseName(name); err != nil || name == "" {
				return fmt.Errorf("%q is not a domain name", name)
			}
			return nil
		}),
	}
}

// FlushZone returns the name that the arguments of the flush command select.
func FlushZone(args []string) string {
	if len(args) == 0 {
		return "."
	}
	return args[0]
}

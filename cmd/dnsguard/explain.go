//go:build linux

package main

import (
	"context"
	"fmt"
	"io"
	"net/url"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"github.com/dnsguard/dnsguard/internal/admin"
	"github.com/dnsguard/dnsguard/internal/admin/inspect"
	"github.com/dnsguard/dnsguard/internal/cli"
	"github.com/dnsguard/dnsguard/internal/config"
	"github.com/dnsguard/dnsguard/internal/finding"
	"github.com/dnsguard/dnsguard/internal/intercept/access"
)

// explainTimeout exceeds the daemon's own timeout for an explanation.
const explainTimeout = 40 * time.Second

func explainCommand() *cobra.Command {
	cmd, flags := cli.ExplainCommand()
	cmd.Example = "  dnsguard explain api.example.com --pod shop/cart-0\n" +
		"  dnsguard explain api.example.com --namespace shop"
	namespace := cmd.Flags().String("namespace", "", "use the search list of a ClusterFirst pod in this namespace")
	output := cli.OutputFlag(cmd)
	withPod(cmd, func(ctx context.Context, cfg *config.Config, args []string) error {
		ctx, cancel := context.WithTimeout(ctx, explainTimeout)
		defer cancel()
		q := url.Values{"name": args, "type": {flags.Type}, "client": {flags.Client}, "namespace": {*namespace}}
		x := new(inspect.Explanation)
		if err := admin.GetJSON(ctx, cfg.Control, "/explain?"+q.Encode(), x); err != nil {
			return err
		}
		err := output.Print(cmd, x, func(w io.Writer) { writeExplanation(w, x) })
		if err == nil && x.Access == access.Denied.String() {
			return cli.ExitError(cli.ExitFailure)
		}
		return err
	})
	cmd.MarkFlagsMutuallyExclusive("pod", "namespace")
	return cmd
}

func writeExplanation(out io.Writer, x *inspect.Explanation) {
	fmt.Fprintf(out, "%s %s\n", x.Name, x.Type)
	if x.ResolvConf != "" {
		fmt.Fprintf(out, "resolv.conf: %s. This is the result for a query to dnsguard.\n", x.ResolvConf)
	}
	switch {
	case x.NotCached != "":
		fmt.Fprintf(out, "access: bypassed, because %s. This is the result for a pod that is served.\n", x.NotCached)
	case x.Access == access.Denied.String():
		fmt.Fprintln(out, "access: denied, so the pod gets no answer.",
			"kube-dns answers the node, but not probes from the pod's address.")
		fmt.Fprintln(out, "Check whether a network policy or firewall rule blocks the pod:",
			finding.WorkloadDenied.Runbook())
		return
	case x.Access == access.Indirect.String():
		fmt.Fprintln(out, "access: through a DNS proxy, or by a path that dnsguard does not watch.",
			"The pod bypasses the cache. This is the result unless a DNS policy forbids the name.")
	case x.Outage == inspect.OutageServed:
		fmt.Fprintln(out, "access: allowed. kube-dns is down, and dnsguard keeps serving the pod.")
	case x.Outage == inspect.OutageCacheOnly:
		fmt.Fprintln(out, "access: cache only, because the pod cannot be probed while kube-dns is down.",
			"It gets answers from the cache and the Service watch, but none for the steps marked as forwarded.")
	case x.Outage == inspect.OutageBypassed:
		fmt.Fprintln(out, "access: bypassed. kube-dns is down, and no earlier probe allows dnsguard to serve the pod.",
			"This is the result for a pod that is served.")
	case x.Access == access.Unknown.String() && x.ResolvConf == "":
		fmt.Fprintln(out, "access: not known, because the pod has sent no query yet, is not intercepted,",
			"or its probes were inconclusive. This is the result for a pod that is served.")
	}
	fmt.Fprintf(out, "search list: %s\n\n", describeSearchList(x))
	writeSteps(out, x)
	writeResult(out, x)
}

// describeSearchList says which search list was used, and whose it is.
func describeSearchList(x *inspect.Explanation) string {
	var owner string
	switch x.Source {
	case "none":
		if x.Client != "" {
			return "none is known for " + x.Client + ", so the name is looked up as given"
		}
		return "unknown, so the name is looked up as given; select one with --pod or --client"
	case "pod":
		owner = "of the pod " + x.Client
	case "namespace":
		owner = "of a ClusterFirst pod of the namespace"
	}
	return fmt.Sprintf("%s (ndots %d), %s", strings.Join(x.List, " "), x.NDots, owner)
}

// writeSteps writes a row for each name that the client would try.
func writeSteps(out io.Writer, x *inspect.Explanation) {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	for _, s := range x.Steps {
		fmt.Fprintf(w, "%s\t", s.Name)
		for _, state := range s.States {
			source := "forwarded"
			if state.Stale {
				source = "stale"
			} else if state.Cached {
				source = "cached"
			}
			freshFor := fmt.Sprint(state.TTL, " s")
			if state.TTL == 0 && !state.Stale {
				freshFor = "<1 s" // TTL is rounded down, and a headless Service may get 100 ms
			}
			fmt.Fprintf(w, "%s %s (%s, %s)\t", state.Type, state.State, source, freshFor)
		}
		fmt.Fprint(w, s.Step)
		if s.Cut != "" {
			fmt.Fprint(w, ": below the NXDOMAIN cut ", s.Cut)
		}
		fmt.Fprintln(w)
	}
	_ = w.Flush()
}

func writeResult(out io.Writer, x *inspect.Explanation) {
	fmt.Fprintf(out, "\nresult for %s: %s\n", x.FinalName, x.Rcode)
	for _, rr := range x.Answer {
		fmt.Fprintf(out, "    %s\n", rr)
	}
	if x.Error != "" {
		fmt.Fprintf(out, "    extended error %s\n", x.Error)
	}
}

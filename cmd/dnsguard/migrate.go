package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"strings"

	"github.com/spf13/cobra"

	"github.com/dnsguard/dnsguard/internal/kube"
	"github.com/dnsguard/dnsguard/internal/migrate"
)

func migrateCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:     "migrate",
		Short:   "Translate a NodeLocal DNSCache configuration and find pods that would lose DNS",
		Example: "  dnsguard migrate > config.yaml",
		Args:    cobra.NoArgs,
	}
	from := cmd.Flags().String("from", "", "read a Corefile or Kubernetes objects (ConfigMap, NetworkPolicy, Pod, ...) from this `file`\ninstead of the cluster; - is standard input")
	kubeconfig := kubeconfigFlag(cmd)
	cmd.RunE = func(*cobra.Command, []string) error {
		objects, source, err := migrateSource(cmd.Context(), *from, *kubeconfig)
		if err != nil {
			return err
		}
		var result *migrate.Result
		if source != nil {
			result, err = migrate.Translate(*source)
		} else {
			result, err = objects.Translate()
		}
		if err != nil {
			return err
		}
		fmt.Fprint(cmd.OutOrStdout(), result.Config.YAML())
		return migrateNotes(cmd.ErrOrStderr(), result, objects)
	}
	return cmd
}

// migrateNotes writes what the configuration does not cover to standard error, and
// returns an error where pods would lose their DNS.
func migrateNotes(w io.Writer, r *migrate.Result, o *migrate.Objects) error {
	for _, n := range r.Notes {
		fmt.Fprintln(w, n)
	}
	if o == nil {
		return nil
	}
	if host, tcp := o.NotCached(); host+tcp > 0 {
		fmt.Fprintf(w, "%d pods on the host's network and %d that ask by TCP (use-vc) go on asking CoreDNS, which the old cache answered for: watch its load.\n", host, tcp)
	}
	lost := o.LostPolicies()
	for _, l := range lost {
		pods := fmt.Sprintf("%d pods", l.Pods)
		if len(o.Pods) == 0 { // none were given
			pods = "the pods that it selects"
		}
		fmt.Fprintf(w, "NetworkPolicy %s/%s allows DNS to the old cache and not to kube-dns: %s would lose their DNS.\n", l.Namespace, l.Policy, pods)
	}
	if len(lost) == 0 {
		return nil
	}
	fmt.Fprintf(w, "\nAdd this to spec.egress of each, before the old cache goes:\n\n%s", o.Rule())
	return exitError(exitFailure)
}

// objectsText is how a file with Kubernetes objects looks, in YAML or JSON. No Corefile
// has such a line.
var objectsText = regexp.MustCompile(`(?m)^[\s{]*"?kind"?:`)

// migrateSource reads either objects or a Corefile.
func migrateSource(ctx context.Context, from, kubeconfig string) (*migrate.Objects, *migrate.Source, error) {
	o := new(migrate.Objects)
	if from == "" {
		return o, nil, askCluster(ctx, kubeconfig, o)
	}
	var data []byte
	var err error
	if from == "-" {
		data, err = io.ReadAll(os.Stdin)
	} else {
		data, err = os.ReadFile(from)
	}
	switch {
	case err != nil:
		return nil, nil, err
	case strings.TrimSpace(string(data)) == "":
		return nil, nil, errors.New(from + " is empty")
	case objectsText.Match(data):
		if err := o.Add(data); err != nil {
			return nil, nil, fmt.Errorf("%s: %w", from, err)
		}
		return o, nil, nil
	}
	return nil, &migrate.Source{Name: from, Corefile: string(data)}, nil
}

func askCluster(ctx context.Context, kubeconfig string, o *migrate.Objects) error {
	return kube.List(ctx, kubeconfig, []string{
		"/api/v1/namespaces/kube-system/configmaps", "/api/v1/namespaces/kube-system/services", "/api/v1/namespaces",
		"/apis/networking.k8s.io/v1/networkpolicies", "/api/v1/pods",
	}, o.Add)
}

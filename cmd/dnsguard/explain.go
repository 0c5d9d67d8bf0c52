package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/dnsguard/dnsguard/internal/admin"
	"github.com/dnsguard/dnsguard/resolver"

	"github.com/dnsguard/dnsguard/internal/config"
)

// explainTimeout is longer than the daemon takes, whatever the upstreams do.
const explainTimeout = 40 * time.Second

func explainCommand() command {
	return command{
		name:     "explain",
		summary:  "show how a client's look-up of a name goes in the running daemon: each name that is tried, and the answer",
		operands: 1,
		example:  "dnsguard explain api.example.com --namespace shop",
		setup: func(fs *flag.FlagSet) action {
			qtype := fs.String("type", "A", "type of the records")
			client := fs.String("client", "", "address or NAMESPACE/NAME of the pod whose search list counts")
			namespace := fs.String("namespace", "", "namespace of a pod with the ordinary search list")
			format := outputFlag(fs)
			return withConfig(fs, func(ctx context.Context, c *cli, cfg *config.Config, args []string) error {
				ctx, cancel := context.WithTimeout(ctx, explainTimeout)
				defer cancel()
				q := url.Values{"name": args, "type": {*qtype}, "client": {*client}, "namespace": {*namespace}}
				x := new(resolver.Explanation)
				err := admin.GetJSON(ctx, cfg.Control, "/explain?"+q.Encode(), x)
				if status := (*admin.StatusError)(nil); errors.As(err, &status) && status.Status == http.StatusBadRequest {
					return usageError(status.Error())
				}
				if err != nil {
					return err
				}
				if *format == "json" {
					return c.json(x)
				}
				writeExplanation(c.out, x)
				return nil
			})
		},
	}
}

// writeExplanation prints an explanation for a person.
func writeExplanation(out io.Writer, x *resolver.Explanation) {
	fmt.Fprintf(out, "%s %s\n", x.Name, x.Type)
	switch x.Source {
	case "none":
		fmt.Fprintln(out, "search list: none is known for this client, so the name is looked up as it is; name a pod of this node with --client, or a --namespace")
	default:
		from := map[string]string{"pod": "of the pod " + x.Client, "namespace": "of a ClusterFirst pod of the namespace"}[x.Source]
		fmt.Fprintf(out, "search list: %s (ndots %d), %s\n", strings.Join(x.List, " "), x.NDots, from)
	}
	fmt.Fprintln(out)
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	for _, s := range x.Steps {
		fmt.Fprintf(w, "%s\t", s.Name)
		for _, state := range s.States {
			cached := "asked"
			if state.Cached {
				cached = "cached"
			}
			fmt.Fprintf(w, "%s %s (%s, %d s)\t", state.Type, state.State, cached, state.TTL)
		}
		fmt.Fprintf(w, "%s\n", s.Step)
	}
	_ = w.Flush()
	fmt.Fprintf(out, "\nasked for %s: %s\n", x.Asked, x.Rcode)
	for _, rr := range x.Answer {
		fmt.Fprintf(out, "    %s\n", rr)
	}
	if x.Error != "" {
		fmt.Fprintf(out, "    extended error %s\n", x.Error)
	}
}

package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"net/http"
	"net/url"
	"time"

	"github.com/dnsguard/dnsguard/internal/admin"
	"github.com/dnsguard/dnsguard/internal/config"
	"github.com/dnsguard/dnsguard/internal/status"
)

// logFor is how long the log is printed: a process that kubectl exec has started may outlive kubectl.
const logFor = 15 * time.Minute

func logCommand() command {
	return command{
		name:    "log",
		summary: "print the node's queries as they come: client, name, answer, how long it took, and where it came from",
		example: "dnsguard log --client shop/cart --failed",
		setup: func(fs *flag.FlagSet) action {
			client := fs.String("client", "", "only clients with this address, or with this in their pod's NAMESPACE/NAME")
			name := fs.String("name", "", "only names with this in them")
			failed := fs.Bool("failed", false, "only queries that got neither an answer nor a denial")
			format := outputFlag(fs)
			return withConfig(fs, func(ctx context.Context, c *cli, cfg *config.Config, _ []string) error {
				ctx, cancel := context.WithTimeout(ctx, logFor)
				defer cancel()
				q := url.Values{"client": {*client}, "name": {*name}, "failed": {fmt.Sprint(*failed)}}
				page, err := admin.Open(ctx, http.MethodGet, cfg.Control, "/log?"+q.Encode())
				if err != nil {
					return err
				}
				defer func() { _ = page.Close() }()
				in, out := json.NewDecoder(page), json.NewEncoder(c.out)
				for {
					var l status.Lookup
					err := in.Decode(&l)
					switch {
					case errors.Is(ctx.Err(), context.DeadlineExceeded):
						return fmt.Errorf("the log ends after %v: it costs CPU; run it again", logFor)
					case ctx.Err() != nil:
						return nil
					case err != nil:
						return fmt.Errorf("the daemon tells no more: %w", err)
					case l.Missed > 0:
						fmt.Fprintf(c.err, "%d queries came too fast and are left out\n", l.Missed)
					}
					if *format == "text" {
						fmt.Fprintln(c.out, l)
					} else if err := out.Encode(l); err != nil {
						return err
					}
				}
			})
		},
	}
}

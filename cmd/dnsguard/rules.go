package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"net/http"
	"time"

	"github.com/dnsguard/dnsguard/datapath"
	"github.com/dnsguard/dnsguard/internal/admin"
	"github.com/dnsguard/dnsguard/internal/agent"
	"github.com/dnsguard/dnsguard/internal/config"
	"github.com/dnsguard/dnsguard/iptables"
)

func rulesCommand() command {
	return command{
		name:    "rules",
		summary: "print what dnsguard would put into the kernel, without doing it",
		example: "dnsguard rules --config /etc/dnsguard/config.yaml",
		setup: func(fs *flag.FlagSet) action {
			return withConfig(fs, func(_ context.Context, c *cli, cfg *config.Config, _ []string) error {
				text, err := agent.Rules(cfg)
				fmt.Fprint(c.out, text)
				return err
			})
		},
	}
}

// leaveTimeout is how long cleanup waits for a daemon that was told to leave.
const leaveTimeout = 10 * time.Second

func cleanupCommand() command {
	return command{
		name:    "cleanup",
		summary: "remove what dnsguard leaves in the kernel; a running daemon is told to leave first",
		example: "dnsguard cleanup --config /etc/dnsguard/config.yaml",
		setup: func(fs *flag.FlagSet) action {
			return withConfig(fs, func(ctx context.Context, c *cli, cfg *config.Config, _ []string) error {
				err := cleanup(ctx, cfg.Control)
				if err == nil {
					fmt.Fprintln(c.out, "nothing of dnsguard is left in the kernel")
				}
				return err
			})
		},
	}
}

// cleanup has the running daemon leave, if there is one, and removes the rest.
func cleanup(ctx context.Context, control string) error {
	ctx, cancel := context.WithTimeout(ctx, leaveTimeout)
	defer cancel()
	_, err := admin.Call(ctx, http.MethodPost, control, "/shutdown")
	for err == nil {
		select {
		case <-time.After(100 * time.Millisecond):
		case <-ctx.Done():
			return fmt.Errorf("dnsguard has not ended %v after it was told to; end it first", leaveTimeout)
		}
		_, err = admin.Get(ctx, control, "/healthz")
	}
	if !errors.Is(err, admin.ErrNoDaemon) {
		return err
	}
	lock, err := agent.Lock() // until the end: none begins meanwhile
	if errors.Is(err, agent.ErrLocked) {
		return fmt.Errorf("%w, and does not answer on %s: end it first, or name its control socket (--control=PATH)", agent.ErrLocked, control)
	}
	return errors.Join(err, datapath.Cleanup(), iptables.Remove(), lock.Close())
}
